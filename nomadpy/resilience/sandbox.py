"""Keep the test of a preview away from production: its connections, its probes and its commands."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.importers.inputs import Sandbox
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN
from nomadpy.runtime.entropy import Entropy
from nomadpy.stacks.reporting.probes import resolve

NO_PREVIEW_DISKS = "no node has loop devices (losetup) and mkfs.ext4"
_MAX_NODES = 20
_FIRST_PORTS = (12_000, 19_000)
"""Below the nodes' dynamic ports, with room for the 1,000 ports that a job can publish."""
_JOB = re.compile(r"([A-Za-z0-9-]+/)?[\w-]+", re.ASCII)
_HOST_NAME = re.compile(r"([\w-]{1,63}\.)+[A-Za-z][\w-]{0,62}", re.ASCII)
_ADDRESS_VARIABLE = re.compile(r"\$\{?CHAOS_(URL|PORT_|STACK)")
_VARIABLE = re.compile(r"\$\{?(CHAOS_(?:URL|PORT_|HOST)\w*)")


def new_sandbox(allowed: Sequence[str], entropy: Entropy) -> Sandbox:
    """Return a sandbox with the exceptions of -allow-outside. Raises UsageError."""
    sandbox = Sandbox(first_port=int(entropy.uniform(*_FIRST_PORTS)))
    for entry in allowed:
        if entry == "network":
            sandbox.is_open = True
        elif entry == "commands":
            sandbox.trusts_commands = True
        elif _JOB.fullmatch(entry):
            sandbox.jobs.append(entry)
        else:
            blocks = _blocks(entry)
            sandbox.egress += blocks
            if _HOST_NAME.fullmatch(entry):
                sandbox.outside_names.update(dict.fromkeys(blocks, entry))
    return sandbox


def _blocks(entry: str) -> list[str]:
    if _HOST_NAME.fullmatch(entry):
        if addresses := [address for address in resolve(entry) or () if ":" not in address]:
            return addresses
        raise UsageError(f'-allow-outside "{entry[:80]}" has no IPv4 address. Use a CIDR block.')
    try:
        return [str(IPv4Network(entry))]
    except ValueError as error:
        raise UsageError(
            f'-allow-outside "{entry[:80]}" must be a job ID, a host name, an IPv4 address or CIDR block, '
            '"network" or "commands", without a port'
        ) from error


def has_preview_disks(client: Client) -> bool:
    """Return whether a node can hold volumes that a fault may fill or cut off. Without permission to check, assume so."""
    nodes = readable(client, "/v1/nodes")
    if nodes is None:
        return True
    ready = [node["ID"] for node in nodes if node["Status"] == "ready"][:_MAX_NODES]
    details = (client.get(f"/v1/node/{escaped(node_id)}") for node_id in ready)
    attribute = f"plugins.host_volume.{PREVIEW_DISK_PLUGIN}.version"
    return any(attribute in node["Attributes"] for node in details)


def check_commands(commands: Mapping[str, str], sandbox: Sandbox) -> None:
    """Raise UsageError for a shell command that may reach production. commands: by the flag that sets each one.

    They run on the user's machine, where nothing confines them. Production's addresses are known only after the deployment.
    """
    if sandbox.trusts_commands:
        return
    production = [
        *(rf"(?<![\w.-]){re.escape(host)}(?![\w-])" for host in sandbox.host_names),
        *(rf"[\w\]}}]:{port}\b" for port in sandbox.ports),
    ]
    for flag, command in commands.items():
        if not _ADDRESS_VARIABLE.search(command):
            problem = "does not use the preview's address"
        elif any(re.search(pattern, command, re.IGNORECASE) for pattern in production):
            problem = "names one of the project's own host names or published ports"
        else:
            continue
        raise UsageError(
            f"{flag} {problem}, so it could reach production. In single quotes, use $CHAOS_URL, "
            "$CHAOS_HOST with $CHAOS_PORT_<published port>, or `nomadpy stack exec $CHAOS_STACK SERVICE COMMAND`. "
            "If the command is safe as it is, add -allow-outside commands."
        )


def check_variables(commands: Mapping[str, str], variables: Mapping[str, str]) -> None:
    """Raise UsageError for an unknown address, because a client would fall back to its default, which may be production."""
    for flag, command in commands.items():
        for name in _VARIABLE.findall(command):
            if name not in variables:
                raise UsageError(
                    f"{flag} uses ${name}, but this application has only {', '.join(variables)}"
                )
