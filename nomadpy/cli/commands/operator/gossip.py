"""The `operator gossip keyring` commands, for compatibility with Nomad. nomadpy servers do not use gossip."""

import base64

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import say, table
from nomadpy.runtime.entropy import SystemEntropy

_KEYS = "/v1/agent/keyring"
KEY_BYTES = 32


@command(
    "operator gossip keyring generate",
    "Generate a key for the `encrypt` setting of Nomad servers.",
    general=False,
)
def generate(_call: Call) -> int:
    """Generate a gossip encryption key."""
    say(base64.b64encode(SystemEntropy().token_bytes(KEY_BYTES)).decode())
    return 0


@command(
    "operator gossip keyring list [options]",
    "List the gossip keys installed on the servers.",
    flags=(JSON,),
)
def list_(call: Call) -> int:
    """List gossip keys."""
    response = call.client.get(f"{_KEYS}/list", doing="listing gossip keys")
    if call.formatted(response):
        return 0
    rows = sorted((response.get("Keys") or {}).items())
    say(table("Key|Servers", [[key, f"{count}/{response['NumNodes']}"] for key, count in rows]))
    return 0


@command(
    "operator gossip keyring install [options] <key>",
    "Install a gossip key on all servers without using it for encryption yet.",
    operands=(1, 1),
)
def install(call: Call) -> int:
    """Install a gossip key."""
    return _change(call, "install", "installed")


@command(
    "operator gossip keyring use [options] <key>",
    "Make an installed gossip key the primary encryption key.",
    operands=(1, 1),
)
def use(call: Call) -> int:
    """Change the primary gossip key."""
    return _change(call, "use", "in use")


@command(
    "operator gossip keyring remove [options] <key>",
    "Remove a gossip key that is not in use.",
    operands=(1, 1),
)
def remove(call: Call) -> int:
    """Remove a gossip key."""
    return _change(call, "remove", "removed")


def _change(call: Call, operation: str, done: str) -> int:
    body = {"Key": call.operand()}
    call.client.put(f"{_KEYS}/{operation}", body, doing="changing the gossip keyring")
    say(f"Gossip encryption key {done}")
    return 0
