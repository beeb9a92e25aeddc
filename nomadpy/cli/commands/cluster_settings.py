"""The `cluster set`, `cluster unset` and `cluster settings` commands."""

import sys
import time
from typing import Any

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import pairs, say, warn
from nomadpy.local.text_input import read_file

_PATH = "/v1/cluster/settings"
_WAIT_S = 60
_FORCE = Flag("force", "Change the repository or password that existing backups need.")


@command(
    "cluster set [options] <key>=<value>...",
    "Change settings on all agents, without restarting them. An agent whose files have a block for the same subject "
    "keeps using that block. This requires a management token.\n\n"
    "To keep a secret off the command line, use key=@file, or key=- for stdin or a prompt. Secrets are stored encrypted "
    "and cannot be read back. The keys are:\n\n"
    "  acme.accept_terms, acme.email, acme.directory, acme.ca_pem\n"
    "  acme.eab_key_id, acme.eab_hmac_key\n"
    "  audit.enabled, audit.delivery_guarantee, audit.rotate_max_files\n"
    "  chaos.node_faults\n"
    "  network.dynamic_ports_allow, network.trusted_sources\n"
    "  task_logs.otlp.endpoint, task_logs.otlp.headers, task_logs.otlp.ca_pem\n"
    "  task_logs.syslog.address, task_logs.syslog.facility, task_logs.syslog.ca_pem\n"
    "  tracing.otlp_endpoint, tracing.headers, tracing.ca_pem\n"
    "  volume_backups.repository, volume_backups.password, volume_backups.ca_pem\n"
    "  volume_backups.environment.NAME, for storage credentials",
    flags=(_FORCE, Flag("detach", "Do not wait for clients to apply the change.")),
    operands=(1, None),
    examples=("nomadpy cluster set acme.accept_terms=true acme.email=ops@example.org",),
)
def set_(call: Call) -> int:
    """Change settings."""
    # An argument may be a secret, so errors do not repeat it.
    if not all(pair.find("=") > 0 for pair in call.operands):
        raise UsageError("Expected key=value arguments")
    values = dict(pair.split("=", 1) for pair in call.operands)
    if len(values) < len(call.operands):
        raise UsageError("Each key can be given only once")
    if list(values.values()).count("-") > 1 and not sys.stdin.isatty():
        raise UsageError("Only one value can come from stdin. Use key=@file for the others")
    _change(call, {"Set": {name: _value(name, value) for name, value in values.items()}})
    say(f"Set {', '.join(values)}")
    if "volume_backups.password" in values:
        say(
            "Keep a copy of the password outside the cluster. Backups cannot be restored without it."
        )
    if any(name.startswith("network.") for name in values) and not call.options.on("detach"):
        exposure = call.client.get("/v1/network/exposure", doing="checking the hosts' ports")
        for problem in exposure["Problems"]:
            warn(f"Warning: {problem}")
        say("To see what is open, run: nomadpy network exposure")
    status = _status(call)
    affects_clients = any(name.startswith("volume_backups.") for name in values)
    if affects_clients and status["PendingNodes"] and not call.options.on("detach"):
        say("Waiting for clients to apply the change at their next heartbeat")
        for _ in range(_WAIT_S):
            time.sleep(1)  # noqa: TID251
            if not (status := _status(call))["PendingNodes"]:
                break
    _warn(status if affects_clients else status | {"PendingNodes": []})
    return 0


@command(
    "cluster unset [options] <key>...",
    "Remove cluster-wide settings. A prefix, such as acme, removes all the settings below it.",
    flags=(_FORCE,),
    operands=(1, None),
    examples=("nomadpy cluster unset acme.directory acme.ca_pem",),
)
def unset(call: Call) -> int:
    """Remove settings."""
    _change(call, {"Unset": call.operands})
    say(f"Unset {', '.join(call.operands)}")
    return 0


@command(
    "cluster settings [options]",
    "Show the cluster-wide settings, without secrets, and the agents that do not use them.",
    flags=(JSON,),
    examples=("nomadpy cluster settings",),
)
def show(call: Call) -> int:
    """Show the settings."""
    status = _status(call)
    if not call.formatted(status):
        rows = [
            (name, "<PEM certificates>" if name.endswith("_pem") else value)
            for name, value in status["Settings"].items()
        ]
        say(pairs(rows) if rows else "No cluster-wide settings. See: nomadpy cluster set -help")
        _warn(status)
    return 0


def _value(name: str, value: str) -> str:
    if value == "-" and sys.stdin.isatty():
        import getpass

        try:
            return getpass.getpass(f"{name}: ").strip()
        except EOFError:
            raise CliError(f"No value was entered for {name}, so nothing changed.") from None
    if value != "-" and not value.startswith("@"):
        return value
    try:
        # restic trims a password file in the same way, so the same file opens the same repository.
        return read_file(value.removeprefix("@"), max_mb=1).strip()
    except CliError:
        raise CliError(
            f"Cannot read the file for {name}. Check its path, size and encoding. For a value that starts with @, use {name}=-"
        ) from None


def _change(call: Call, body: dict[str, Any]) -> None:
    call.client.put(_PATH, body | {"Force": call.options.on("force")}, doing="changing settings")


def _status(call: Call) -> dict[str, Any]:
    return dict(call.client.get(_PATH, doing="reading settings"))


def _warn(status: dict[str, Any]) -> None:
    for warning in status["Warnings"]:
        warn(f"Warning: {warning}")
    if pending := status["PendingNodes"]:
        warn(
            f"Warning: These clients have not applied the settings yet: {', '.join(pending)}. "
            "If `nomadpy cluster settings` keeps listing them, check their versions and logs."
        )
