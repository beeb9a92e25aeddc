"""Keep the test of a preview away from production: its connections, its probes and its commands."""

import re
from collections.abc import Mapping, Sequence

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.importers.inputs import Sandbox
from nomadpy.models.jobs.preview import PREVIEW_DISK_PLUGIN
from nomadpy.runtime.entropy import Entropy
from nomadpy.stacks.building.previews import allow_outside

NO_PREVIEW_DISKS = "no node has loop devices (losetup) and mkfs.ext4"
_MAX_NODES = 20
_FIRST_PORTS = (12_000, 19_000)
"""Below the nodes' dynamic ports, with room for the 1,000 ports that a job can publish."""
_ADDRESS_VARIABLE = re.compile(r"\$\{?CHAOS_(URL|PORT_|STACK)")
_VARIABLE = re.compile(r"\$\{?(CHAOS_(?:URL|PORT_|HOST)\w*)")


def new_sandbox(allowed: Sequence[str], entropy: Entropy) -> Sandbox:
    """Return a sandbox with the exceptions of -allow-outside. Raises UsageError."""
    sandbox = Sandbox(first_port=int(entropy.uniform(*_FIRST_PORTS)))
    sandbox.trusts_commands = "commands" in allowed
    return allow_outside(sandbox, [entry for entry in allowed if entry != "commands"])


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
