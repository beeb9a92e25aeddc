"""Wait for an allocation's predecessors on any node, and keep their disks for it. The rules are in models/allocations/handover.py."""

import asyncio
from collections.abc import Callable, Mapping

import msgspec

from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.servers.peer_reads import PeerReads
from nomadpy.models.allocations import handover
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.nodes.node import Node
from nomadpy.runtime import logs
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)


class PredecessorChains:
    """Follows the links between allocations, through this node's runners and the servers."""

    def __init__(
        self,
        runners: Mapping[str, AllocRunner],
        reads: PeerReads,
        entropy: Entropy,
        node: Callable[[], Node],
    ) -> None:
        self._node = node
        self._runners = runners
        self._reads = reads
        self._entropy = entropy

    async def wait(self, runner: AllocRunner) -> list[Allocation]:
        """Wait until no predecessor blocks the allocation, and return them, newest first."""
        chain: list[Allocation] = []
        previous_id = runner.alloc.previous_allocation
        while previous_id:
            local = self._runners.get(previous_id)
            if local is None:
                previous = await self._wait_remote(runner, previous_id)
            else:
                previous = await _wait_local(local, waits=not self.can_overlap(local.alloc))
            if previous is None:
                break
            chain.append(previous)
            previous_id = "" if handover.has_started(previous) else previous.previous_allocation
        return chain

    def can_overlap(self, previous: Allocation) -> bool:
        """Whether an allocation on this node can finish its work while its replacement starts."""
        if not handover.can_overlap(previous):
            return False
        node = self._node()
        if node.node_resources is None:
            return False
        reserved_mb = node.reserved_resources.memory.memory_mb if node.reserved_resources else 0
        # The scheduler no longer counts the memory of a stopping allocation.
        allocs = (runner.alloc for runner in self._runners.values() if not runner.is_terminal)
        return sum(map(_memory_mb, allocs)) <= node.node_resources.memory.memory_mb - reserved_mb

    async def _wait_remote(self, runner: AllocRunner, previous_id: str) -> Allocation | None:
        backoff = Backoff(self._entropy, first_s=0.5, most_s=5.0)
        index, reported = 0, ""
        while True:
            try:
                previous, latest = await self._reads.watch_alloc(previous_id, index)
                if previous is None or not handover.must_wait(runner.alloc, previous):
                    return previous
                if latest == index and await self._reads.is_node_gone(previous.node_id):
                    return previous
                index = latest
                message = f'Waiting for previous allocation {previous_id} to stop on node "{previous.node_name}"'
            except NomadError as cause:
                log.warning(
                    "failed to read previous allocation", alloc_id=previous_id, error=cause.message
                )
                message = f"Waiting for the servers to confirm that previous allocation {previous_id} has stopped"
                await asyncio.sleep(backoff.next_s())
            if message != reported:
                runner.say(message)
                reported = message

    async def is_disk_awaited(self, alloc: Allocation, now_ns: int) -> bool:
        """Whether a replacement may still need a finished allocation's disk. True if the servers cannot be reached."""
        if not handover.keeps_disk(alloc) or handover.is_retired(alloc):
            return False
        chain: dict[str, Allocation] = {}
        next_id = alloc.id
        try:
            while next_id and (member := await self._reads.alloc(next_id)):
                chain[next_id] = member
                is_heir = next_id != alloc.id and handover.has_started(member)
                next_id = "" if is_heir else member.next_allocation
        except NomadError as cause:
            log.warning(
                "failed to look up replacement; keeping disk",
                alloc_id=alloc.id,
                error=cause.message,
            )
            return True
        return alloc.id in chain and handover.is_awaited(chain[alloc.id], chain.get, now_ns)


def _memory_mb(alloc: Allocation) -> int:
    tasks = (alloc.allocated_resources.tasks if alloc.allocated_resources else None) or {}
    return sum(task.memory.memory_mb for task in tasks.values())


async def _wait_local(runner: AllocRunner, *, waits: bool) -> Allocation:
    if waits and runner.is_ending:
        await runner.finished.wait()
    status = runner.client_update()
    return msgspec.structs.replace(
        runner.alloc,
        client_status=status.client_status,
        task_states=status.task_states,
        network_status=status.network_status or runner.alloc.network_status,
    )
