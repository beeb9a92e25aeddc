"""The `operator` commands that change Raft membership, leadership, and the autopilot configuration."""

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import number, text
from nomadpy.cli.core.output import say

_SERVER = (
    text("peer-id", "The server's ID, as shown by `nomadpy operator raft list-peers`.", "id"),
    text("peer-address", "The server's address, as an alternative to -peer-id.", "IP:port"),
)
_SWITCHES = {
    "cleanup-dead-servers": "CleanupDeadServers",
    "disable-upgrade-migration": "DisableUpgradeMigration",
}
_DURATIONS = {
    "last-contact-threshold": "LastContactThreshold",
    "server-stabilization-time": "ServerStabilizationTime",
}
_NUMBERS = {"max-trailing-logs": "MaxTrailingLogs", "min-quorum": "MinQuorum"}


@command(
    "operator raft remove-peer [options]",
    "Permanently remove a server from the Raft configuration. "
    "It can rejoin only as a new server with an empty Raft directory. "
    "This command does not stop anything running on that server.",
    flags=_SERVER,
)
def remove_peer(call: Call) -> int:
    """Remove a server from the Raft configuration."""
    query, label = _server(call)
    call.client.delete("/v1/operator/raft/peer", query, doing="removing peer")
    say(f"Removed peer with {label}")
    return 0


@command(
    "operator raft transfer-leadership [options]",
    "Transfer leadership to another voting server.",
    flags=_SERVER,
)
def transfer(call: Call) -> int:
    """Transfer leadership to another server."""
    query, label = _server(call)
    call.client.put(
        "/v1/operator/raft/transfer-leadership", None, query, doing="transferring leadership"
    )
    say(f"Leadership transferred to the server with {label}")
    return 0


@command(
    "operator autopilot set-config [options]",
    "Update the autopilot configuration. Settings you omit are unchanged.",
    flags=(
        text(
            "cleanup-dead-servers",
            "Automatically remove dead servers from the Raft configuration.",
            "true|false",
        ),
        text("disable-upgrade-migration", "Disable autopilot's upgrade migration.", "true|false"),
        text(
            "last-contact-threshold",
            "How long a server can go without leader contact before it is considered unhealthy.",
            "duration",
        ),
        text(
            "server-stabilization-time",
            "How long a new server must be healthy before it becomes a voter.",
            "duration",
        ),
        number(
            "max-trailing-logs",
            "The number of log entries a server can lag behind the leader before it is considered unhealthy.",
            "entries",
        ),
        number(
            "min-quorum",
            "The minimum number of servers to keep when cleaning up dead servers.",
            "servers",
        ),
    ),
)
def set_autopilot(call: Call) -> int:
    """Update the autopilot configuration."""
    path = "/v1/operator/autopilot/configuration"
    config = call.client.get(path, doing="querying autopilot configuration")
    options = call.options
    for flag, key in _SWITCHES.items():
        if flag in options.given:
            word = options.text(flag).lower()
            if word not in ("true", "false"):
                raise UsageError(f'-{flag} must be true or false, not "{word}"')
            config[key] = word == "true"
    for flag, key in _DURATIONS.items():
        if flag in options.given:
            config[key] = options.text(flag)
    for flag, key in _NUMBERS.items():
        if (value := options.number(flag)) is not None:
            config[key] = value
    query = {"cas": config["ModifyIndex"]}
    if not call.client.put(path, config, query, doing="updating autopilot configuration"):
        raise CliError(
            "The configuration was modified concurrently, so your changes were not applied. Try again."
        )
    say("Configuration updated!")
    return 0


def _server(call: Call) -> tuple[dict[str, object], str]:
    server_id, address = call.options.text("peer-id"), call.options.text("peer-address")
    if bool(server_id) == bool(address):
        raise UsageError("Specify either -peer-id or -peer-address")
    if server_id:
        return {"id": server_id}, f"id {server_id}"
    return {"address": address}, f"address {address}"
