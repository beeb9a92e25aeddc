"""Mark the nodes that no server can reach as suspect, long before their heartbeats expire.

Clients connect to every server, and every server probes those connections, so a new leader immediately learns which nodes are alive.
Silence is counted in probe rounds instead of seconds, so a server that stalls does not blame its clients.
"""

import asyncio
from collections.abc import Mapping
from typing import NoReturn

import msgspec

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.allocations.handover import DECLARED_LOST
from nomadpy.models.envelope import Answer
from nomadpy.models.nodes.node import Node, is_suspect
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import nodes, servers
from nomadpy.rpc.pool import Pool
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.cluster.liveness.missed_heartbeats import SilentNodes
from nomadpy.server.cluster.liveness.node_events import node_event
from nomadpy.server.kernel.endpoint_base import Services, evaluations_of, written
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.reads.query import check_uuid
from nomadpy.server.workloads.allocations.unreplaced import abandon_unreplaced
from nomadpy.server.workloads.evaluations import new_evaluations

log = logs.get(__name__)

PROBES_PER_S = 500
"""Larger clusters have rounds of more than a second, which bounds the cost."""
_POLL_TIMEOUT_S = 3.0
_CONFIRM_ROUNDS = 5
"""How long a node must stay silent before an operator may declare it lost."""


class FailureDetector(Duty):
    """`probe` runs on every server, and `run` combines the results on the leader."""

    name = "failure-detector"

    def __init__(self, services: Services, pool: Pool) -> None:
        self._core = services.core
        self._connected = services.nodes
        self._heartbeats = services.duties.of(SilentNodes).heartbeats
        self._pool = pool
        self._missed: dict[str, int] = {}
        """How many rounds ago any server heard from each ready node."""
        self._in_doubt: list[str] = []
        self._responsive: set[str] = set()
        services.router.register(servers.NODE_SILENCE, self._report)
        services.router.register(nodes.DECLARE_LOST, self._declare_lost)

    def _round_s(self) -> float:
        return max(1.0, self._core.snapshot().node_count() / PROBES_PER_S)

    async def probe(self) -> NoReturn:
        """Probe this server's client connections until canceled."""
        while True:
            await asyncio.sleep(self._round_s())
            async for connection in in_steps(self._connected.connections()):
                connection.probe()

    async def _report(self, _: CallContext, request: calls.NodeSilenceRequest) -> calls.NodeSilence:
        return calls.NodeSilence(missed=self._connected.missed_probes(request.node_ids))

    def stop(self) -> None:
        """The next leader starts counting again."""
        self._missed, self._responsive = {}, set()

    async def run(self) -> None:
        """Record changes in suspicion until canceled."""
        async with asyncio.TaskGroup() as group:
            polls = OneForEach(group, self._poll, name="node-silence")
            while True:
                self._count_round()
                if self._in_doubt:
                    polls.start(self._other_servers())
                await asyncio.sleep(self._round_s())
                await self._record()
                self._end_failover_grace()

    def _other_servers(self) -> list[str]:
        own_id = self._core.settings.id
        return [peer.address for peer, _ in self._core.raft.peers() if peer.id != own_id]

    def _count_round(self) -> None:
        threshold = self._core.settings.suspect_after_probes
        # A suspect node stays suspect across an election.
        self._missed = {
            node.id: self._missed.get(node.id, threshold if is_suspect(node) else 0) + 1
            for node in self._core.snapshot().nodes()
            if _is_probed(node)
        }
        local = self._connected.missed_probes(self._missed)
        self._merge(local)
        # One miss is normal: it is what triggers a ping.
        self._in_doubt = [node_id for node_id in self._missed if local.get(node_id, 2) > 1]

    async def _poll(self, address: str) -> None:
        request = calls.NodeSilenceRequest(node_ids=self._in_doubt)
        try:
            reply = await self._pool.call(
                address, servers.NODE_SILENCE, request, timeout_s=_POLL_TIMEOUT_S
            )
        except NomadError:
            self._responsive.discard(address)
        else:
            self._responsive.add(address)
            self._merge(reply.missed)

    def _merge(self, missed: Mapping[str, int]) -> None:
        for node_id, count in missed.items():
            if count < self._missed.get(node_id, 0):
                self._missed[node_id] = count

    def _is_silent(self, node_id: str) -> bool:
        return 0 < self._core.settings.suspect_after_probes <= self._missed.get(node_id, 0)

    async def _record(self) -> None:
        self._merge(self._connected.missed_probes(self._in_doubt))
        changes = {
            node.id: silent
            for node in filter(None, map(self._core.snapshot().node, self._missed))
            if (silent := self._is_silent(node.id)) != is_suspect(node) and _is_probed(node)
        }
        if not changes:
            return
        try:
            await self._core.propose(commands.NodeSuspicion(suspect=changes))
        except NomadError as error:
            log.warning("failed to record which nodes respond", error=error.message)
            return
        for node_id, silent in changes.items():
            if silent:
                log.warning("node is not responding", node_id=node_id)
            else:
                log.info("node is responding again", node_id=node_id)

    def _end_failover_grace(self) -> None:
        """Expire silent nodes after an election as usual, provided that the fault is theirs and not the servers'."""
        settings = self._core.settings
        silent = list(filter(self._is_silent, self._missed))
        if not silent or settings.always_wait_for_failover_ttl:
            return
        others = self._other_servers()
        has_quorum = 2 * (1 + len(self._responsive.intersection(others))) > 1 + len(others)
        most_are_connected = 2 * (len(self._missed) - len(silent)) > len(self._missed) - 1
        if has_quorum and most_are_connected:
            round_s = self._round_s()
            for node_id in silent:
                self._heartbeats.end_failover_ttl(node_id, self._missed[node_id] * round_s)

    async def _declare_lost(self, _: CallContext, request: calls.Write) -> Answer:
        """Mark a node down now. Raises ConflictError if it responds, since it would be back with its next heartbeat."""
        core = self._core
        check_uuid(request.id, "node")
        deadline_s = core.clock.monotonic() + _CONFIRM_ROUNDS + 3
        while (node := core.snapshot().node(request.id)) is not None and self._responds(node):
            core.require_leader()
            if core.clock.monotonic() > deadline_s:
                raise ConflictError(
                    f'node "{node.name}" is still connected to the servers; to move its work, '
                    f"run `nomadpy node drain -enable {node.id[:8]}`"
                )
            await asyncio.sleep(0.25)
        if node is None:
            raise NotFoundError("node not found")
        if node.status == "down":
            allocs = core.snapshot().allocs_by_node(node.id)
            await abandon_unreplaced(core, [alloc.id for alloc in allocs])
            return written({"EvalIDs": None, "Index": node.modify_index}, node.modify_index)
        now_ns = core.clock.now_ns()
        down = msgspec.structs.replace(node, status="down")
        evaluations = new_evaluations.for_node(
            core.snapshot(), down, entropy=core.entropy, now_ns=now_ns
        )
        event = node_event(DECLARED_LOST, "Cluster", now_ns)
        applied = await core.propose(
            commands.NodeStatus(
                node_id=node.id, status="down", event=event, evaluations=evaluations
            ),
            request_id=request.options.request_id,
        )
        eval_ids = evaluations_of(core.snapshot(), evaluations, applied.index) or None
        return written({"EvalIDs": eval_ids, "Index": applied.index}, applied.index)

    def _responds(self, node: Node) -> bool:
        missed = self._missed.get(node.id, 0)
        return _is_probed(node) and not is_suspect(node) and missed < _CONFIRM_ROUNDS


def _is_probed(node: Node) -> bool:
    """Simulated nodes have no kernel, and no connection of their own to probe."""
    return node.status == "ready" and "kernel.version" in (node.attributes or ())
