"""Simulated clients, which make a real client's RPC calls on virtual time but run no tasks.

They register, send heartbeats, fetch allocations and report their status. A task's mock_driver config scripts it: `run_for`
(seconds, or forever if absent), `exit_code` and `stop_for` (the seconds that it takes to stop).
"""

import asyncio

import msgspec

from nomadpy.agent.servers.link import Attachments
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus, TaskState
from nomadpy.models.allocations.exclusive_resources import clash, followed
from nomadpy.models.calls import (
    AllocsGetReply,
    AllocsGetRequest,
    ClientAllocsReply,
    ClientAllocsRequest,
    NodeHeartbeat,
    NodeRegister,
    NodeReply,
    UpdateAllocsRequest,
)
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import find_group
from nomadpy.models.nodes.node import Node
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, nodes
from nomadpy.rpc.network import Network
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError, NotFoundError, UnreachableError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.simulator.node_volumes import NodeVolumes

START_S = 0.3
STOP_S = 0.2
STEP_S = 0.1
WAIT_S = 20.0
CALL_TIMEOUT_S = 10.0


class Work(msgspec.Struct):
    """An allocation on a simulated node. `status` is pending, running, complete or failed."""

    alloc: Allocation
    status: str = "pending"
    healthy: bool | None = None
    reported: tuple[str, bool | None] = ("", None)
    changed_at: float = 0.0


class SimAgent:
    """A simulated client. `run` is one agent process, and `works` outlive it, as real tasks do."""

    def __init__(
        self,
        node: Node,
        servers: list[str],
        *,
        network: Network,
        clock: Clock,
        entropy: Entropy,
        pool: Pool | None = None,
        step_s: float = STEP_S,
        wait_s: float = WAIT_S,
        volumes: NodeVolumes | None = None,
    ) -> None:
        """Create a client. If `pool` is given, it is shared, and its owner closes it.

        step_s: the task polling interval. wait_s: how long an allocation query blocks. volumes: the node's host
        volumes, for a client that has its own connections and serves calls from servers.
        """
        self.node = node
        self.works: dict[str, Work] = {}
        # The latest state that this node has seen, across agent restarts.
        self.seen_index = 0
        self._servers = list(servers)
        self._shares_pool = pool is not None
        self._node_changed = asyncio.Event()
        self._registered: tuple[Node, int] | None = None  # the node, and after which restore
        self._volumes = volumes
        dispatcher = None
        if volumes is not None:
            dispatcher = Dispatcher()
            volumes.serve(dispatcher, entropy, self._node_changed.set)
        self._pool = pool or Pool(network, dispatcher, entropy)
        self._step_s = step_s
        self._wait_s = wait_s
        self._clock = clock
        self._entropy = entropy
        self._wake = asyncio.Event()
        self._work_arrived = asyncio.Event()
        self._restored = 0

    async def run(self) -> None:
        """Run until canceled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._heartbeat(), name="heartbeat")
                tasks.create_task(self._sync(), name="alloc-sync")
                tasks.create_task(self._live(), name="tasks")
                tasks.create_task(self._report(), name="alloc-report")
                if self._volumes is not None:
                    servers = ServerList(self._servers, self._entropy)
                    attachments = Attachments(
                        self._pool, servers, lambda: (self.node.id, self.node.secret_id)
                    )
                    tasks.create_task(attachments.run(), name="attach")
        finally:
            if not self._shares_pool:
                await self._pool.close()

    def assume_registered(self) -> None:
        """Start with a heartbeat, because the node is already registered."""
        self._registered = (self._node_now(), self._restored)

    def running(self) -> list[Allocation]:
        """Return the allocations whose tasks are running."""
        return [w.alloc for w in self.works.values() if w.status == "running"]

    def power_cut(self) -> None:
        """Simulate a power loss: all tasks stop, and nothing is reported."""
        for work in self.works.values():
            if work.status in ("pending", "running"):
                work.status = "failed"
                work.healthy = False if work.healthy is None else work.healthy

    async def _call[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        last: NomadError = UnreachableError("no server was asked")
        for address in list(self._servers):
            try:
                return await self._pool.call(address, method, request, timeout_s=timeout_s)
            except NotFoundError:
                raise
            except NomadError as error:
                last = error
                self._servers.remove(address)
                self._servers.append(address)
        raise last

    def _node_now(self) -> Node:
        ready = msgspec.structs.replace(self.node, status="ready")
        return ready if self._volumes is None else self._volumes.with_volumes(ready)

    async def _heartbeat(self) -> None:
        while True:
            ttl_s = 2.0
            self._node_changed.clear()
            node, restored = self._node_now(), self._restored
            try:
                if self._registered == (node, restored):
                    request = NodeHeartbeat(
                        node_id=self.node.id, secret_id=self.node.secret_id, status="ready"
                    )
                    reply = await self._call(nodes.HEARTBEAT, request, CALL_TIMEOUT_S)
                else:
                    reply = await self._call(
                        nodes.REGISTER, NodeRegister(node=node), CALL_TIMEOUT_S
                    )
                    self._registered = (node, restored)
                assert isinstance(reply, NodeReply)
                ttl_s = reply.ttl_ns / 1e9
            except NotFoundError:
                self._registered = None
            except NomadError:
                ttl_s = 2.0
            await wait_at_most(
                self._node_changed, max(0.2, ttl_s * self._entropy.uniform(0.3, 0.6))
            )

    async def _sync(self) -> None:
        index = 0
        known: dict[str, int] = {}
        while True:
            options = QueryOptions(
                min_index=index, wait_ns=int(self._wait_s * 1e9), allow_stale=True
            )
            request = ClientAllocsRequest(
                node_id=self.node.id, secret_id=self.node.secret_id, options=options
            )
            try:
                reply = await self._call(nodes.CLIENT_ALLOCS, request, 2 * self._wait_s)
                assert isinstance(reply, ClientAllocsReply)
                if reply.index < max(index, self.seen_index):
                    # Ignore a stale response from a lagging server.
                    await asyncio.sleep(0.2)
                    continue
                if reply.restored > self._restored:
                    # The servers' state was rolled back, so earlier reports may be lost.
                    self._restored = reply.restored
                    self._node_changed.set()
                    known = {k: v for k, v in known.items() if k in self.works}
                    for work in self.works.values():
                        work.reported = ("", None)
                    self._wake.set()
                changed = [k for k, v in reply.allocs.items() if known.get(k, -1) != v]
                if changed:
                    fetched = await self._call(
                        allocs.GET_MANY,
                        AllocsGetRequest(
                            node_id=self.node.id,
                            secret_id=self.node.secret_id,
                            ids=changed,
                            min_index=reply.index,
                        ),
                        CALL_TIMEOUT_S,
                    )
                    assert isinstance(fetched, AllocsGetReply)
                    for alloc in fetched.allocs:
                        known[alloc.id] = alloc.alloc_modify_index
                        self._accept_alloc(alloc)
                for removed_id in [k for k in self.works if k not in reply.allocs]:
                    del self.works[removed_id]
                index = self.seen_index = reply.index
            except NomadError:
                await asyncio.sleep(self._entropy.uniform(0.2, 1.0))

    def _accept_alloc(self, alloc: Allocation) -> None:
        work = self.works.get(alloc.id)
        if work is None:
            if alloc.client_status in CLIENT_TERMINAL:
                return
            self.works[alloc.id] = Work(alloc, changed_at=self._clock.monotonic())
        else:
            if work.alloc.deployment_id != alloc.deployment_id:
                work.healthy = None
                # Report its health to the new deployment, even if it has not changed.
                work.reported = (work.reported[0], None)
            if alloc.client_status == "unknown":
                # The servers had marked the node as lost, so its last report no longer counts.
                work.reported = ("", None)
            work.alloc = alloc
        self._wake.set()
        self._work_arrived.set()

    async def _live(self) -> None:
        """Advance every task: start it, mark it healthy, or stop it."""
        while True:
            now = self._clock.monotonic()
            for work in list(self.works.values()):
                self._step(work, now)
            self._work_arrived.clear()
            if all(map(_is_idle, self.works.values())):
                # One process may stand in for ten thousand nodes.
                await self._work_arrived.wait()
            await asyncio.sleep(self._step_s)

    def _step(self, work: Work, now: float) -> None:
        since = now - work.changed_at
        before = work.status
        config = task_config(work.alloc)
        if work.status in ("pending", "running") and work.alloc.desired_status != "run":
            if work.status == "pending" or since >= config.get("stop_for", STOP_S):
                work.status = "complete"
        elif work.status == "pending" and since >= START_S and not self._must_wait(work.alloc):
            work.status = "running"
        elif work.status == "running":
            run_for = config.get("run_for")
            if run_for is not None and since >= float(run_for):
                work.status = "failed" if config.get("exit_code") else "complete"
            elif (
                work.healthy is None
                and work.alloc.deployment_id
                and since >= min_healthy_s(work.alloc)
                and not by_hand(work.alloc)
            ):
                work.healthy = True
                self._wake.set()
        if work.status == "failed" and work.healthy is None and work.alloc.deployment_id:
            work.healthy = False
        if work.status != before:
            work.changed_at = now
            self._wake.set()

    def _must_wait(self, alloc: Allocation) -> bool:
        """Whether another allocation must exit before this one starts, as on a real client."""
        follows = followed(alloc)
        return any(
            work.status == "running"
            and work.alloc.desired_status != "run"
            and (work.alloc.id in follows or clash(work.alloc, alloc))
            for work in self.works.values()
        )

    async def _report(self) -> None:
        while True:
            due = [w for w in self.works.values() if w.reported != (w.status, w.healthy)]
            if not due:
                self._wake.clear()
                await self._wake.wait()
                continue
            restored = self._restored
            marks = [(w, (w.status, w.healthy)) for w in due]
            request = UpdateAllocsRequest(
                node_id=self.node.id,
                secret_id=self.node.secret_id,
                allocs=[self._update(w) for w in due],
            )
            try:
                await self._call(nodes.UPDATE_ALLOCS, request, CALL_TIMEOUT_S)
            except NomadError:
                await asyncio.sleep(self._entropy.uniform(0.2, 1.0))
                continue
            if restored == self._restored:
                # Otherwise, the report may have gone to a state that was rolled back.
                for work, mark in marks:
                    work.reported = mark
            await asyncio.sleep(0.2)

    def _update(self, work: Work) -> Allocation:
        now_ns = self._clock.now_ns()
        state = {"pending": "pending", "running": "running"}.get(work.status, "dead")
        health = None
        if work.healthy is not None:
            health = AllocDeploymentStatus(healthy=work.healthy, timestamp=from_ns(now_ns))
        return Allocation(
            id=work.alloc.id,
            client_status=work.status,
            client_description=work.status,
            task_states={
                task.name: TaskState(
                    state=state, failed=work.status == "failed", finished_at=from_ns(now_ns)
                )
                for task in tasks_of(work.alloc)
            },
            deployment_status=health,
        )


def _is_idle(work: Work) -> bool:
    """Whether an allocation stays unchanged until the servers update it."""
    if work.status != "running":
        return work.status != "pending"
    alloc = work.alloc
    undecided = work.healthy is None and alloc.deployment_id and not by_hand(alloc)
    return alloc.desired_status == "run" and not undecided and "run_for" not in task_config(alloc)


def tasks_of(alloc: Allocation) -> list:  # type: ignore[type-arg]
    """The tasks of the allocation's group."""
    group = find_group(alloc.job, alloc.task_group)
    return (group.tasks or []) if group else []


def task_config(alloc: Allocation) -> dict:  # type: ignore[type-arg]
    """The first task's driver config."""
    tasks = tasks_of(alloc)
    return (tasks[0].config or {}) if tasks else {}


def by_hand(alloc: Allocation) -> bool:
    """Whether the allocation's health is set manually."""
    group = find_group(alloc.job, alloc.task_group)
    return group is not None and group.update is not None and group.update.health_check == "manual"


def min_healthy_s(alloc: Allocation) -> float:
    """How long the group's tasks must run to count as healthy."""
    group = find_group(alloc.job, alloc.task_group)
    return group.update.min_healthy_time / 1e9 if group and group.update else 0.0
