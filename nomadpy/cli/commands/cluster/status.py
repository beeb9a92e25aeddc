"""`cluster status` and `cluster finalize`."""

import contextlib
import shlex
from collections import Counter
from typing import Any

from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.commands.alerts import describe
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import age, now_ns, pairs, say, section, short, stamp, table, until
from nomadpy.models.gotime import to_ns
from nomadpy.provisioning import upgrade_snapshots
lazy from nomadpy.local import snapshot_keys

Json = dict[str, Any]

_DAY_NS = 86_400 * 10**9
_MAX_ALERTS = 10
MAX_CLIENTS = 20
"""Clients listed without -verbose."""


@command(
    "cluster status [options]",
    "Show the versions of servers and clients, whether an upgrade is waiting to be finalized, when certificates\n"
    "expire, the last scheduled snapshot, and alerts. Requires operator:read, and node:read to list clients.\n"
    "Exits with 1 if the cluster has no leader.",
    flags=(JSON, Flag("verbose", "List every client, with full IDs.")),
    examples=("nomadpy cluster status", "nomadpy cluster status -t '{{.Upgrade.State}}'"),
)
def status(call: Call) -> int:
    """Print the status."""
    cluster = _fetch(call)
    if not call.formatted(cluster):
        _show(call, cluster)
    if not cluster["Leader"]:
        raise CliError(_why_no_leader(cluster["Servers"], cluster["Clients"] or []))
    # An automatic finalization cannot reach this machine.
    _delete_upgrade_snapshots(call, cluster)
    return 0


def _why_no_leader(servers: list[Json], clients: list[Json]) -> str:
    voters = [server for server in servers if server["Voter"]]
    down = [server for server in voters if server["Status"] != "alive"]
    if not down or 2 * len(down) < len(voters):
        return "The cluster has no leader. An election takes a few seconds. If this lasts, run: nomadpy doctor"
    # Raft keeps the name that a server joined with, which a rerun of the command could no longer look up.
    current = {client["Name"] for client in clients}
    hosts = [
        server["Name"] if server["Name"] in current or not clients else server["ID"][:8]
        for server in down
    ]
    names = ", ".join(server["Name"] for server in down)
    return (
        f"The cluster has lost its quorum, because {len(down)} of {len(voters)} servers do not respond: {names}.\n"
        "Running tasks continue, but nothing can be deployed or rescheduled. Start those hosts, or run `systemctl restart nomadpy` on them.\n"
        f"If they will not return, run: nomadpy cluster recover {shlex.join(hosts)}"
    )


def _show(call: Call, cluster: Json) -> None:
    if notice := cluster.get("RestoreNotice"):
        say(f"{notice}.\n")
    agents = [*cluster["Servers"], *(cluster["Clients"] or [])]
    say(
        pairs(
            [
                ("Cluster ID", cluster["ClusterID"]),
                ("Leader", cluster["Leader"]),
                ("Log Format", cluster["Upgrade"]["LogFormat"]),
                *_upgrade(cluster["Upgrade"]),
                *_first_expiry("CA Expiry", agents, "CA"),
                *_first_expiry("Next Certificate Expiry", agents, "Certificate"),
            ]
        )
    )
    rows = [
        [s["Name"], s["Address"], s["Status"], _role(s), s["Version"], _certificate_expiry(s)]
        for s in cluster["Servers"]
    ]
    missing = cluster.get("MissingServers") or []
    rows += [
        [s["Name"], s["Address"] or "-", "failed", "removed from Raft", "-", "-"] for s in missing
    ]
    section("Servers", table("Name|Address|Status|Role|Version|Certificate Expiry", rows))
    clients = cluster["Clients"]
    if clients and not cluster["Leader"]:  # Only a leader notices that a client has gone.
        clients = [client | {"Status": "unknown"} for client in clients]
    section("Clients", _clients(call, clients))
    backups = "\n\n".join(map(_backup, cluster["Backups"]))
    section(
        "Backups",
        backups
        or "No server reports scheduled backups. Run: nomadpy backup enable s3://BUCKET/PREFIX",
    )
    has_failed = any(server["Status"] == "failed" for server in cluster["Servers"])
    section(
        "Alerts",
        _alerts(call, has_failed_server=has_failed)
        if cluster["Leader"]
        else "Unknown, because the cluster has no leader.",
    )


@command(
    "cluster finalize [options]",
    "Finalize an upgrade: switch to the newest log format and enable the features that need it. This cannot be\n"
    "undone, and servers cannot be downgraded afterward. Every server must be upgraded and running.\n"
    "It deletes the snapshot that `cluster upgrade` saved on this machine. Requires operator:write.",
    flags=(JSON,),
    examples=("nomadpy cluster finalize",),
)
def finalize(call: Call) -> int:
    """Finalize."""
    result = call.client.put("/v1/cluster/finalize", doing="finalizing the upgrade")
    before, after = result["PreviousLogFormat"], result["LogFormat"]
    is_formatted = call.formatted(result)
    with contextlib.suppress(CliError):  # `cluster status` tries again.
        _delete_upgrade_snapshots(call, _fetch(call))
    if is_formatted:
        return 0
    if before == after:
        say(f"Nothing to finalize: the cluster already uses log format {after}.")
    else:
        say(f"Upgrade finalized: the log format changed from {before} to {after}.")
        snapshot_keys.provide(call.client)
    return 0


def _delete_upgrade_snapshots(call: Call, cluster: Json) -> None:
    upgrade_snapshots.delete_finalized(
        call.client, cluster["ClusterID"], cluster["Upgrade"]["LogFormat"]
    )


def _fetch(call: Call) -> Json:
    try:
        cluster: Json = call.client.get("/v1/cluster/status", doing="querying the cluster status")
    except ApiError as error:
        if error.code in (404, 501):
            raise CliError(
                "This agent or its server runs a version without `cluster status`. "
                "Use -address to query an upgraded server."
            ) from error
        raise
    return cluster


def _alerts(call: Call, *, has_failed_server: bool) -> str:
    try:
        # A stale read does not wait for an election.
        query = {"namespace": "*", "stale": "true"}
        alerts = call.client.get("/v1/alerts", query, doing="listing alerts")
    except CliError as error:
        return str(error)
    if not alerts and has_failed_server:
        return "None yet. A failed server raises one if it does not return."
    omitted = len(alerts) - _MAX_ALERTS
    return describe(alerts[:_MAX_ALERTS]) + (
        f"\n\nRun `nomadpy alerts` for {omitted} more." if omitted > 0 else ""
    )


def _upgrade(upgrade: Json) -> list[tuple[str, str]]:
    if upgrade["State"] == "in-progress":
        return [("Upgrade", f"in progress (waiting for {', '.join(upgrade['WaitingFor'])})")]
    if upgrade["State"] != "pending":
        return [("Upgrade", upgrade["State"])]
    deadline = upgrade["AutoFinalizeAt"]
    return [
        ("Upgrade", "pending finalization (run `nomadpy cluster finalize`)"),
        ("Auto-Finalize", _format_time(deadline) if to_ns(deadline) else "not scheduled"),
    ]


def _first_expiry(label: str, agents: list[Json], field: str) -> list[tuple[str, str]]:
    known = [agent for agent in agents if agent["Expiry"]]
    if not known:
        return []
    first = min(known, key=lambda agent: to_ns(agent["Expiry"][field]))
    expiry = first["Expiry"][field]
    is_shared = all(agent["Expiry"][field] == expiry for agent in known)
    expired = "EXPIRED " if to_ns(expiry) < now_ns() else ""
    return [(label, expired + _format_time(expiry) + ("" if is_shared else f" on {first['Name']}"))]


def _role(server: Json) -> str:
    return "leader" if server["Leader"] else "voter" if server["Voter"] else "learner"


def _certificate_expiry(agent: Json) -> str:
    return stamp(to_ns(agent["Expiry"]["Certificate"]) if agent["Expiry"] else 0)


def _clients(call: Call, clients: list[Json] | None) -> str:
    if clients is None:
        return "Listing clients requires a token with node:read."
    if not clients:
        return "No clients are registered."
    if len(clients) > MAX_CLIENTS and not call.options.on("verbose"):
        counts = Counter((client["Version"], client["Status"]) for client in clients)
        totals = [[*key, count] for key, count in sorted(counts.items())]
        return table("Version|Status|Clients", totals) + "\nUse -verbose to list every client."
    rows = [
        [
            short(c["ID"], call.id_length),
            c["Name"],
            c["Status"],
            c["Version"],
            _certificate_expiry(c),
        ]
        for c in clients
    ]
    return table("ID|Name|Status|Version|Certificate Expiry", rows)


def _backup(backup: Json) -> str:
    has_saved = bool(to_ns(backup["LastSuccess"]))
    state = "failing" if backup["Failing"] else "ok" if has_saved else "no backup yet"
    if missing := backup.get("MissingOn"):
        gap = f"not configured on {', '.join(missing)} (backups stop while such a server leads)"
        state = gap if state == "ok" else f"{state}, {gap}"
    rows = [("Destination", backup["Destination"]), ("Status", state)]
    if has_saved:
        server = backup["LastSuccessServer"]
        rows += [
            (
                "Last Backup",
                _format_time(backup["LastSuccess"]) + (f" on {server}" if server else ""),
            ),
            ("Last Snapshot", backup["LastSnapshot"]),
        ]
    if to_ns(backup["LastFailure"]):
        server = backup["LastFailureServer"]
        rows += [
            (
                "Last Failure",
                _format_time(backup["LastFailure"]) + (f" on {server}" if server else ""),
            ),
            ("Last Error", backup["LastError"]),
        ]
    return pairs(rows)


def _format_time(text: str) -> str:
    ns = to_ns(text)
    if (days := (ns - now_ns()) // _DAY_NS) >= 7:
        return f"{stamp(ns)} ({days} days from now)"
    return f"{stamp(ns)} ({until(ns) if ns > now_ns() else age(ns)})"
