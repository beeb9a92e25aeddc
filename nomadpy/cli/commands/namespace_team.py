"""The flags of `namespace apply` that restrict a namespace, and the report on a team."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.namespaces import separation_gaps
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.flags import Flag, Options, text
from nomadpy.cli.core.output import say, warn

FLAGS = (
    Flag(
        "team",
        "Separate the namespace's jobs from the hosts and from other teams: no host network, host paths or privileges, "
        "and limited processes and memory. Use -team=false to undo this.",
    ),
    text(
        "max-processes",
        "The processes and threads that each task of a team can have. Default: 4096.",
        "count",
    ),
    text(
        "host-names",
        'The only host names that jobs can claim, separated by commas, such as "*.shop.example.org".',
        "names",
    ),
    text(
        "ports",
        'The only static and published ports that jobs can claim, separated by commas, such as "8000-8099".',
        "ports",
    ),
    text(
        "network-modes",
        "The only network modes that jobs can use, separated by commas. While namespaces are isolated, the default "
        'is "bridge,none". A job in host mode can connect to every namespace.',
        "modes",
    ),
)


def apply_flags(options: Options, namespace: dict[str, Any]) -> None:
    """Change a namespace as the flags request. Raises UsageError."""
    if "team" in options.given:
        namespace["Team"] = (namespace.get("Team") or {}) | {"Enabled": options.on("team")}
    if "max-processes" in options.given:
        if namespace.get("Team") is None or not options.text("max-processes").isdecimal():
            raise UsageError("-max-processes must be a number, and requires -team")
        namespace["Team"]["MaxProcesses"] = int(options.text("max-processes"))
    if "network-modes" in options.given:
        modes = options.text("network-modes").replace(",", " ").split()
        rules = namespace.get("Capabilities") or {}
        namespace["Capabilities"] = rules | {"EnabledNetworkModes": modes or None}
    for flag, key in (("host-names", "HostNameConfiguration"), ("ports", "PortConfiguration")):
        if flag in options.given:
            allowed = options.text(flag).replace(",", " ").split()
            namespace[key] = (namespace.get(key) or {}) | {"Allowed": allowed}


def stored_team(client: Client, name: str) -> dict[str, Any]:
    """Return a namespace that was just applied as a team's. Raises CliError if an older agent dropped that setting."""
    stored: dict[str, Any] = client.get(
        f"/v1/namespace/{escaped(name)}", doing="reading the namespace"
    )
    if not stored.get("Team"):
        raise CliError(
            f'Namespace "{name}" exists, but is NOT separated, because the cluster does not support teams. '
            "Upgrade it, run `nomadpy cluster finalize`, and repeat this command."
        )
    return stored


def report(client: Client, namespace: dict[str, Any]) -> None:
    """Print what applies to a team, what does not, and how to give it access."""
    say(
        f"Its tasks get their own network, no access to the host, and up to {namespace['Team']['MaxProcesses']} processes each."
    )
    for key, scope, flag in (
        ("Quota", "any free CPU and memory", "-quota"),
        ("HostNameConfiguration", "any unclaimed host name", "-host-names"),
        ("PortConfiguration", "any free port from 1024", "-ports"),
    ):
        if not namespace.get(key):
            say(f"It can use {scope}. To limit that, add {flag}.")
    for gap in separation_gaps(client, namespace["Name"]):
        warn(f"Warning: {gap}")
    say("To check the settings that each host must have, run `nomadpy doctor` there.")
    share = format_command(
        client.settings, "context share", ["-role=deployer", "NAME"], namespace=namespace["Name"]
    )
    say(f"To give someone access, run: {share}")
