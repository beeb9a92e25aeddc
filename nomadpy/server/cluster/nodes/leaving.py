"""Node.Leave: drain a client that is shutting down, and undo that if it returns.

The drain's metadata marks the node as leaving, and records the eligibility that it had before.
"""

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.node import (
    LEAVE_DRAIN_KEY,
    DrainStrategy,
    Node,
    is_leaving,
    is_rebooting,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import nodes
from nomadpy.server.access.identity.node_secrets import known_node
from nomadpy.server.cluster.liveness.node_events import node_event
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.tables.host_volumes import holds_data
from nomadpy.state.tables.restarts import restarting_hosts


class Leaving:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        services.router.register(nodes.LEAVE, self.leave)

    async def leave(self, _: CallContext, request: calls.NodeLeave) -> calls.LeaveReply:
        """Start the calling node's drain unless it has started, and report its progress."""
        core = self._core
        snapshot, now_ns = core.snapshot(), core.clock.now_ns()
        node = known_node(snapshot, request.node_id, request.secret_id)
        if is_leaving(node):
            return calls.LeaveReply(
                is_drained=node.drain_strategy is None, holds_data=holds_data(snapshot, node)
            )
        is_upgrading = node.name in restarting_hosts(snapshot, now_ns, agent_only=True)
        if is_rebooting(node) or (is_upgrading and not request.stops_host):
            return calls.LeaveReply(stays=True)
        await core.propose(
            commands.NodeDrain(
                node_id=node.id,
                drain=DrainStrategy.starting(request.spec, now_ns),
                meta={**_operator_meta(node), LEAVE_DRAIN_KEY: node.scheduling_eligibility},
                event=node_event("Node is draining because it is shutting down", "Drain", now_ns),
                last_drain_status="draining",
            )
        )
        return calls.LeaveReply()


async def welcome_back(core: Core, node: Node) -> None:
    """Give a node that started again the eligibility that it had before it began to leave."""
    now_ns = core.clock.now_ns()
    assert node.last_drain is not None
    if (node.last_drain.meta or {}).get(LEAVE_DRAIN_KEY) == "eligible":
        command = commands.NodeDrain(
            node_id=node.id,
            mark_eligible=True,
            event=node_event("Node drain strategy unset", "Drain", now_ns),
            evaluations=new_evaluations.for_node(
                core.snapshot(), node, entropy=core.entropy, now_ns=now_ns, new_capacity=True
            ),
            last_drain_status="canceled",
        )
    else:
        # It stays drained. Only another drain can replace the metadata.
        command = commands.NodeDrain(
            node_id=node.id,
            drain=node.drain_strategy
            or DrainStrategy(ignore_system_jobs=True, started_at=from_ns(now_ns)),
            meta=_operator_meta(node),
            last_drain_status="draining",
        )
    await core.propose(command)


def _operator_meta(node: Node) -> dict[str, str]:
    """Return the metadata of the drain that keeps the node out of service, which its owner may look for."""
    drain = node.last_drain
    if drain is None or node.scheduling_eligibility == "eligible":
        return {}
    return {key: value for key, value in (drain.meta or {}).items() if key != LEAVE_DRAIN_KEY}
