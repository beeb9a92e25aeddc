"""`operator gossip keyring ...`: keys that encrypt the gossip of a Nomad's servers. Servers of this product have no gossip."""

from __future__ import annotations

import base64

from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.output import say, table
from nomadpy.entropy import SystemEntropy

_KEYS = "/v1/agent/keyring"
KEY_BYTES = 32


@command(
    "operator gossip keyring generate",
    "Print a new key for the setting `encrypt` of Nomad's servers.",
    general=False,
)
def generate(_call: Call) -> int:
    """Generate."""
    say(base64.b64encode(SystemEntropy().token_bytes(KEY_BYTES)).decode())
    return 0


@command(
    "operator gossip keyring list [options]", "List the keys that servers know.", flags=(JSON,)
)
def list_(call: Call) -> int:
    """List."""
    answer = call.client.get(f"{_KEYS}/list", doing="listing gossip keys")
    if call.formatted(answer):
        return 0
    rows = sorted((answer.get("Keys") or {}).items())
    say(table("Key|Servers", [[key, f"{count}/{answer['NumNodes']}"] for key, count in rows]))
    return 0


@command(
    "operator gossip keyring install [options] <key>",
    "Make a key known to all servers; they do not encrypt with it yet.",
    operands=(1, 1),
)
def install(call: Call) -> int:
    """Install."""
    return _change(call, "install", "installed")


@command(
    "operator gossip keyring use [options] <key>",
    "Encrypt with a key that was installed.",
    operands=(1, 1),
)
def use(call: Call) -> int:
    """Use."""
    return _change(call, "use", "in use")


@command(
    "operator gossip keyring remove [options] <key>",
    "Remove a key that is not in use.",
    operands=(1, 1),
)
def remove(call: Call) -> int:
    """Remove."""
    return _change(call, "remove", "removed")


def _change(call: Call, operation: str, done: str) -> int:
    body = {"Key": call.operand()}
    call.client.put(f"{_KEYS}/{operation}", body, doing="changing the gossip keyring")
    say(f"Gossip encryption key {done}")
    return 0
