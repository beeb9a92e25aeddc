"""The `node lost` command."""

from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.id_lookup import find_node
from nomadpy.cli.core.output import say


@command(
    "node lost [options] <node>",
    "Mark a node that is not responding as down, so that its allocations are replaced without waiting for its heartbeats to "
    "expire. Its volumes are not affected. If the node returns, it stops the replaced allocations and becomes ready again.",
    operands=(1, 1),
    examples=("nomadpy node lost worker-3",),
)
def lost(call: Call) -> int:
    """Declare a node lost."""
    node = find_node(call.client, call.operand())
    call.client.put(f"/v1/node/{node['ID']}/lost", {}, doing="declaring the node lost")
    say(f'Node "{node["Name"]}" is down. To follow its jobs, run `nomadpy job status`.')
    say("If its host will not return, run `nomadpy cluster replace`.")
    return 0
