"""The `status`, `version`, `server`, `system`, `monitor`, and `agent-info` commands."""

import sys
from typing import Any

from nomadpy import NOMAD_COMPATIBLE, __version__
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.alloc.files import frames
from nomadpy.cli.core.command import GENERAL, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.id_lookup import find_node, matching_jobs
from nomadpy.cli.core.open_ui import UI, open_page
from nomadpy.cli.core.output import pairs, say, section, table

Row = dict[str, Any]
_KINDS = {
    "allocs": "alloc status",
    "nodes": "node status",
    "evals": "eval status",
    "deployment": "deployment status",
}


@command(
    "status [options] [<identifier>]",
    "Show the status of a job, allocation, node, evaluation, or deployment by ID or ID prefix. "
    "With no argument, list jobs.",
    flags=(UI, VERBOSE),
    operands=(0, 1),
    examples=("nomadpy status", "nomadpy status web"),
)
def status(call: Call) -> int:
    """List jobs or show any object by ID."""
    from nomadpy.cli import main
    from nomadpy.cli.commands.job import status as job_status

    flags = [
        f"-{flag.name}" if flag.kind == "switch" else f"-{flag.name}={call.options.text(flag.name)}"
        for flag in (UI, VERBOSE, *GENERAL)
        if call.options.on(flag.name)
    ]
    if not call.operands:
        return job_status.status.run(flags)
    name = call.operand()
    jobs = matching_jobs(call.client, name)
    if any(job["ID"] == name for job in jobs):
        return job_status.status.run([*flags, name])
    kinds = {"jobs"} if jobs else set()
    if len(name) >= 2 and not set(name.lower()) - set("0123456789abcdef-"):
        results = call.client.put(
            "/v1/search", {"Prefix": name, "Context": "all"}, {"namespace": "*"}, doing="searching"
        )
        kinds |= {
            kind
            for kind, ids in (results.get("Matches") or {}).items()
            if kind in _KINDS and any(i.startswith(name.lower()) for i in ids or [])
        }
    if not kinds:
        raise CliError(
            f'No object matches the prefix or ID "{name}". To list jobs, run: '
            f"{format_command(call.client.settings, 'job status')}"
        )
    if len(kinds) > 1:
        options = ", ".join(
            format_command(call.client.settings, _KINDS.get(kind, "job status"), [name])
            for kind in sorted(kinds)
        )
        raise CliError(f'"{name}" matches multiple object types. Run one of: {options}')
    command_name = _KINDS.get(kinds.pop(), "job status")
    return main.main([*command_name.split(), *flags, name])


@command("version [options]", "Print the version.", flags=(JSON,), general=False)
def version(call: Call) -> int:
    """Print the version."""
    if call.formatted({"Version": __version__, "NomadVersion": NOMAD_COMPATIBLE}):
        return 0
    say(f"Nomadpy v{__version__}\nCompatible with the Nomad v{NOMAD_COMPATIBLE} API")
    return 0


@command(
    "server members [options]",
    "List servers and their status.",
    flags=(Flag("detailed", "Include each server's tags."), JSON, UI, VERBOSE),
    examples=("nomadpy server members",),
)
def members(call: Call) -> int:
    """List servers."""
    response = call.client.get("/v1/agent/members", doing="querying servers")
    rows = sorted(response.get("Members") or [], key=lambda m: str(m["Name"]))
    open_page(call, "servers")
    if call.formatted(rows):
        return 0
    leader = _leader(call, None)
    regions = {(m["Tags"] or {}).get("region") for m in rows if m["Status"] == "alive"}
    leaders = {leader, *(_leader(call, name) for name in regions - {response.get("ServerRegion")})}
    if call.options.on("detailed"):
        say(
            "\n\n".join(
                pairs([("Name", m["Name"]), *sorted((m["Tags"] or {}).items())]) for m in rows
            )
        )
        return 0
    lines = []
    for member in rows:
        tags = member["Tags"] or {}
        address = f"{tags.get('rpc_addr') or member['Addr']}:{tags.get('port', '')}"
        lines.append(
            [
                member["Name"],
                member["Addr"],
                tags.get("port") or member["Port"],
                member["Status"],
                address in leaders,
                tags.get("raft_vsn", ""),
                tags.get("build", ""),
                tags.get("dc", ""),
                tags.get("region", ""),
            ]
        )
    say(table("Name|Address|Port|Status|Leader|Raft Version|Build|Datacenter|Region", lines))
    say("\nBuild is the Nomad API version. For nomadpy versions, run `nomadpy cluster status`.")
    if not leader:
        say(
            "\nNo cluster leader: an election is in progress, or a majority of the servers are down."
        )
    return 0


def _leader(call: Call, region: str | None) -> str:
    try:
        return str(
            call.client.get("/v1/status/leader", {"region": region}, doing="querying leader")
        )
    except CliError:
        # The member list matters most when there is no leader.
        return ""


@command(
    "server join [options] <addr>...",
    "Join the server at -address to one or more other servers.",
    operands=(1, None),
    examples=("nomadpy server join 10.0.0.2:4648",),
)
def join(call: Call) -> int:
    """Join this server to other servers."""
    from urllib.parse import urlencode

    path = "/v1/agent/join?" + urlencode([("address", a) for a in call.operands])
    response = call.client.put(path, doing="joining")
    if response.get("error"):
        raise CliError(f"Error joining: {response['error']}")
    say(f"Joined {response['num_joined']} servers successfully")
    return 0


@command(
    "server force-leave [options] <node>",
    "Force a failed server into the left state.",
    flags=(Flag("prune", "Also remove the server from the member list."),),
    operands=(1, 1),
)
def force_leave(call: Call) -> int:
    """Force a failed server to leave the cluster."""
    query = {"node": call.operand(), "prune": call.options.on("prune") or None}
    call.client.put("/v1/agent/force-leave", None, query, doing="force-leaving server")
    return 0


@command(
    "system gc [options]",
    "Garbage collect old evaluations, allocations, jobs, and nodes immediately.",
)
def gc(call: Call) -> int:
    """Run garbage collection."""
    call.client.put("/v1/system/gc", doing="running system garbage-collection")
    return 0


@command("system reconcile summaries [options]", "Recalculate all job summaries.")
def reconcile(call: Call) -> int:
    """Recalculate job summaries."""
    call.client.put("/v1/system/reconcile/summaries", doing="reconciling summaries")
    return 0


@command(
    "monitor [options]",
    "Stream an agent's logs. Use -node-id or -server-id to select an agent other than the one at -address.",
    flags=(
        text(
            "log-level", "The log level: trace, debug, info (the default), warn, or error.", "level"
        ),
        Flag("log-include-location", "Include the source file and line in each log message."),
        text("node-id", "The ID or ID prefix of the node to monitor.", "node-id"),
        text("server-id", 'The name of the server to monitor, or "leader".', "server-id"),
        Flag("json", "Print each log message as JSON."),
    ),
    examples=("nomadpy monitor -log-level debug",),
)
def monitor(call: Call) -> int:
    """Stream an agent's logs."""
    options = call.options
    node, server = options.text("node-id"), options.text("server-id")
    if node and server:
        raise CliError("-node-id and -server-id are mutually exclusive")
    query = {
        "log_level": options.text("log-level") or None,
        "log_include_location": options.on("log-include-location") or None,
        "log_json": options.on("json") or None,
        "node_id": find_node(call.client, node)["ID"] if node else None,
        "server_id": server or None,
    }
    out = sys.stdout.buffer
    with call.client.stream("/v1/agent/monitor", query, doing="starting monitor") as chunks:
        for data in frames(chunks):
            out.write(data)
            out.flush()
    return 0


@command(
    "agent-info [options]", "Show status information for the agent at -address.", flags=(JSON,)
)
def agent_info(call: Call) -> int:
    """Show the local agent's status."""
    agent = call.client.get("/v1/agent/self", doing="querying agent info")
    if call.formatted(agent):
        return 0
    for name, stats in sorted((agent.get("stats") or {}).items()):
        section(name, pairs((f"  {key}", value) for key, value in sorted((stats or {}).items())))
    return 0
