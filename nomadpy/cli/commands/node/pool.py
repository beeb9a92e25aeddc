"""The `node pool` commands."""

import json
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.job.rows import jobs_table
from nomadpy.cli.commands.node.status import nodes_table
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_by_name, name_table, note_hidden
from nomadpy.cli.core.output import duration, pairs, say, section, stamp, table
from nomadpy.local.specs import schemas
from nomadpy.local.specs.spec_file import read_spec
from nomadpy.local.text_input import write_new

Row = dict[str, Any]

_PAGES = (
    text("filter", "Filter the results with an expression.", "filter"),
    JSON,
    text("page-token", "The pagination token to start from.", "token"),
    number("per-page", "The number of results per page."),
)
EXAMPLE = """# To add a node to this pool, set `client { node_pool = "example" }` in its configuration.
node_pool "example" {
  description = "Example node pool"

  # Optional metadata for your own use.
  meta {
    environment = "test"
  }

  # Override the cluster's scheduler configuration for this pool.
  # scheduler_config {
  #   scheduler_algorithm             = "spread"
  #   memory_oversubscription_enabled = false
  # }
}
"""
EXAMPLE_JSON: Row = {
    "Name": "example",
    "Description": "Example node pool",
    "Meta": {"environment": "test"},
}


@command(
    "node pool apply [options] <input>",
    "Create or update a node pool from an HCL or JSON specification. Use - to read from stdin.",
    flags=(
        Flag("json", "Parse the file as JSON. The format is detected automatically by default."),
    ),
    operands=(1, 1),
    examples=("nomadpy node pool apply gpu.hcl",),
)
def apply(call: Call) -> int:
    """Create or update a node pool."""
    spec = read_spec(call.operand(), schemas.NODE_POOL_FILE)
    pool = spec.get("NodePool", spec)
    if not pool.get("Name"):
        raise CliError(
            f'{call.operand()} does not define a node pool. Add a node_pool "name" {{ ... }} block.'
        )
    call.client.put("/v1/node/pools", pool, doing="applying node pool")
    say(f'Successfully applied node pool "{pool["Name"]}"!')
    return 0


@command(
    "node pool delete [options] <node-pool>",
    "Delete a node pool. It must have no nodes or jobs.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete a node pool."""
    name = call.operand()
    call.client.delete(f"/v1/node/pool/{escaped(name)}", doing="deleting node pool")
    say(f'Successfully deleted node pool "{name}"!')
    return 0


@command(
    "node pool info [options] <node-pool>", "Show a node pool.", flags=(JSON,), operands=(1, 1)
)
def info(call: Call) -> int:
    """Show a node pool."""
    pool = find_by_name(call.client, "node pool", call.operand())
    if call.formatted(pool):
        return 0
    lifetime = duration(pool["NodeIdentityTTL"])
    say(
        pairs(
            [
                ("Name", pool["Name"]),
                ("Description", pool["Description"]),
                ("Node Identity TTL", lifetime),
            ]
        )
    )
    section("Metadata", pairs(sorted(pool["Meta"].items())) if pool["Meta"] else "No metadata")
    scheduler_config = pool["SchedulerConfiguration"]
    if scheduler_config:
        memory = scheduler_config["MemoryOversubscriptionEnabled"]
        rows = [
            ("Scheduler Algorithm", scheduler_config["SchedulerAlgorithm"] or "cluster default"),
            ("Memory Oversubscription", "cluster default" if memory is None else memory),
        ]
        section("Scheduler Configuration", pairs(rows))
    else:
        section("Scheduler Configuration", "Cluster default")
    return 0


@command(
    "node pool init [options] [<filename>]",
    "Create an example node pool specification. The file name defaults to pool.nomad.hcl or pool.nomad.json.",
    flags=(
        text("out", "The file format: hcl (the default) or json.", "format"),
        Flag("quiet", "Omit comments."),
    ),
    operands=(0, 1),
    general=False,
)
def init(call: Call) -> int:
    """Create an example node pool specification."""
    form = call.options.text("out") or "hcl"
    if form not in ("hcl", "json"):
        raise UsageError(f'-out must be hcl or json, not "{form}"')
    lines = EXAMPLE.splitlines(keepends=True)
    if call.options.on("quiet"):
        lines = [line for line in lines if not line.lstrip().startswith("#")]
    content = json.dumps(EXAMPLE_JSON, indent=2) + "\n" if form == "json" else "".join(lines)
    path = call.operand() or f"pool.nomad.{form}"
    write_new(path, content)
    say(f"Example node pool specification written to {path}")
    return 0


@command(
    "node pool jobs [options] <node-pool>",
    "List the jobs in a node pool.",
    flags=_PAGES,
    operands=(1, 1),
)
def jobs(call: Call) -> int:
    """List the jobs in a node pool."""
    pool = find_by_name(call.client, "node pool", call.operand())
    path = f"/v1/node/pool/{escaped(pool['Name'])}/jobs"
    rows = call.client.get(path, _page(call), doing="querying node pool jobs")
    if not call.formatted(rows):
        all_namespaces = call.client.settings.namespace == "*"
        say(jobs_table(rows, namespaces=all_namespaces) if rows else "No jobs")
    return 0


@command(
    "node pool scaling [options] <node-pool>",
    "Show a node pool's autoscaling activity: which nodes are being added or removed, and why.",
    flags=(JSON,),
    operands=(1, 1),
)
def scaling(call: Call) -> int:
    """Show pending requests and recent events."""
    status = call.client.get(
        f"/v1/node/pool/{escaped(call.operand())}/scaling", doing="querying node pool scaling"
    )
    if call.formatted(status):
        return 0
    rows = [(name, status[name]) for name in ("Pool", "Nodes", "Min", "Max")]
    for kind, field in (("Addition", "Count"), ("Removal", "NodeName")):
        if request := status[kind]:
            rows.append((kind, f"{request[field]} ({request['Phase']}), request {request['ID']}"))
    say(pairs(rows))
    if events := [
        [stamp(event["Time"]), event["Error"], event["Message"]] for event in status["Events"]
    ]:
        section("Events", table("Time|Error|Message", events))
    return 0


@command("node pool list [options]", "List node pools.", flags=_PAGES)
def list_(call: Call) -> int:
    """List node pools."""
    rows = call.client.get("/v1/node/pools", _page(call), doing="querying node pools")
    if not call.formatted(rows):
        say(name_table(rows))
    if not rows:
        note_hidden(call.client, "node pools without a node_pool rule")
    return 0


@command(
    "node pool nodes [options] <node-pool>",
    "List the nodes in a node pool.",
    flags=(*_PAGES, VERBOSE),
    operands=(1, 1),
)
def nodes(call: Call) -> int:
    """List the nodes in a node pool."""
    pool = find_by_name(call.client, "node pool", call.operand())
    path = f"/v1/node/pool/{escaped(pool['Name'])}/nodes"
    rows = call.client.get(path, _page(call), doing="querying node pool nodes")
    if not call.formatted(rows):
        say(nodes_table(call, rows) if rows else "No nodes")
    return 0


def _page(call: Call) -> Row:
    options = call.options
    return {
        "filter": options.text("filter") or None,
        "per_page": options.number("per-page"),
        "next_token": options.text("page-token") or None,
    }
