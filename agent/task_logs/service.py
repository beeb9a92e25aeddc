"""A client's task log service: it answers searches, retains logs after garbage collection, and ships them."""

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable

import msgspec

from nomadpy.agent.runner.alloc_runner import AllocRunner
from nomadpy.agent.runner.lifecycle import DEAD
from nomadpy.agent.task_logs.receiver import NodeLabels, Receiver
from nomadpy.agent.task_logs.retained_reader import retained_frames
from nomadpy.agent.task_logs.search import Search
from nomadpy.agent.task_logs.shipper import Shipper
from nomadpy.agent.task_logs.sources import Source
from nomadpy.agent.task_logs.store import Live, LogStore
from nomadpy.config.task_logs import TaskLogs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import LogsRead
from nomadpy.models.calls.job_logs import KEEPALIVE_S, LAST, MORE, LogBatch, NodeLogsRead
from nomadpy.models.nodes.stats import StreamFrame
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.frames import WINDOW
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError
from nomadpy.runtime.metrics import Registry

log = logs.get(__name__)

DIRECTORY = "task-logs"
"""In the client's state directory."""
POLL_S = 0.1
MAX_SEARCHES_PER_NAMESPACE = 64
_METRICS = "nomad.client.task_logs"


def source_of(alloc: Allocation, added_ns: int) -> Source:
    """Describe an allocation that the node received at `added_ns`."""
    job = alloc.job
    groups = (job.task_groups if job else None) or []
    tasks = [t.name for g in groups if g.name == alloc.task_group for t in g.tasks or []]
    return Source(
        alloc_id=alloc.id,
        added_ns=added_ns,
        namespace=alloc.namespace,
        job_id=alloc.job_id,
        parent_id=job.parent_id if job else "",
        group=alloc.task_group,
        tasks=tuple(tasks),
        create_index=alloc.create_index,
    )


def live_logs(runners: Iterable[AllocRunner]) -> list[Live]:
    """Describe the allocations whose directories are on the node."""
    return [
        Live(
            source_of(runner.alloc, runner.since_ns),
            frozenset(name for name, state in runner.states().items() if state.state == DEAD),
            runner.is_terminal,
        )
        for runner in runners
    ]


class TaskLogService:
    """One per client."""

    def __init__(
        self,
        settings: TaskLogs,
        state_dir: str,
        clock: Clock,
        entropy: Entropy,
        *,
        live: Callable[[], list[Live]],
        alloc_root: Callable[[str], str],
        node: Callable[[], NodeLabels],
    ) -> None:
        self.store = LogStore(
            os.path.join(state_dir, DIRECTORY),
            settings.retention,
            clock,
            live=live,
            alloc_root=alloc_root,
        )
        self._clock = clock
        self._node = node
        self._entropy = entropy
        self._own = settings
        self._shippers = self._new_shippers(settings)
        self._from_cluster = TaskLogs()
        self._cluster_shippers: list[Shipper] = []
        self._reconfigured = asyncio.Event()
        self.ready = asyncio.Event()
        self._searches: Counter[str] = Counter()
        # More threads would only take the interpreter lock from the event loop more often.
        self._threads = asyncio.Semaphore(2)

    async def run(self, restored: asyncio.Event) -> None:
        """Serve until canceled. restored: set once `live` lists the allocations of the previous agent process."""
        await self.store.load()
        for shipper in self._shippers:
            await shipper.load()
        await restored.wait()
        self.ready.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(self.store.run(), name="log-retention")
            for shipper in self._shippers:
                group.create_task(shipper.run(), name=f"log-shipping-{shipper.name}")
            await self._reconfigured.wait()
            while True:
                await self._ship_for_cluster()

    def ship_to(self, receivers: TaskLogs) -> list[str]:
        """Replace the receivers from the cluster's settings. Raises ConfigError.

        Returns the names of those that are ignored, because the agent's own configuration has one of the same kind.
        """
        ignored = [
            name
            for name in ("otlp", "syslog")
            if getattr(receivers, name) and getattr(self._own, name)
        ]
        receivers = msgspec.structs.replace(receivers, **dict.fromkeys(ignored))
        if receivers != self._from_cluster:
            self._cluster_shippers = self._new_shippers(receivers)
            self._from_cluster = receivers
            self._reconfigured.set()
        return ignored

    def _new_shippers(self, settings: TaskLogs) -> list[Shipper]:
        return [
            Shipper(self.store, receiver, self._node, self._clock, self._entropy)
            for receiver in _receivers(settings)
        ]

    async def _ship_for_cluster(self) -> None:
        """Return once the receivers have changed. The next shippers continue from the checkpoints that these leave."""
        self._reconfigured.clear()
        shippers = self._cluster_shippers
        for shipper in shippers:
            await shipper.load()
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(row.run(), name=f"log-shipping-{row.name}") for row in shippers
            ]
            await asyncio.sleep(0)  # A task that is canceled before it starts does not clean up.
            await self._reconfigured.wait()
            for task in tasks:
                task.cancel()

    async def retain(self, alloc: Allocation, added_ns: int) -> None:
        """Keep the logs of an allocation whose directory is about to be removed."""
        await self.ready.wait()
        try:
            await self.store.retain(source_of(alloc, added_ns))
        except Exception:
            log.exception("unexpected error while retaining task logs", alloc_id=alloc.id)

    def read_retained(self, request: LogsRead) -> AsyncIterator[StreamFrame] | None:
        """Return the output of a garbage-collected allocation's task, or None if it is not retained."""
        source = self.store.find_collected(request.alloc_id)
        if source is None:
            return None
        if request.task not in source.tasks:
            raise InvalidRequestError(f'unknown task name "{request.task}"')
        return retained_frames(self.store.files(source), request)

    async def search(self, _context: object, request: NodeLogsRead, stream: Stream) -> None:
        """ClientLogs.Search: stream LogBatch messages. The server has authorized the request."""
        if self._searches[request.namespace] >= MAX_SEARCHES_PER_NAMESPACE:
            raise DefiniteError(
                f"it is already serving {MAX_SEARCHES_PER_NAMESPACE} log requests for this namespace",
                status=429,
            )
        try:
            search = Search(request, self.store.files, self._clock, node_name=self._node().name)
        except ValueError as error:
            raise InvalidRequestError(str(error)) from error
        self._searches[request.namespace] += 1
        try:
            await self.ready.wait()
            await self._stream(search, stream, follow=request.follow)
        finally:
            self._searches -= Counter([request.namespace])

    async def _stream(self, search: Search, stream: Stream, *, follow: bool) -> None:
        clock = self._clock
        retained_ns = 0
        updated_s: float | None = None
        sent, sent_s = None, clock.monotonic()
        while True:
            if updated_s is None or (follow and clock.monotonic() - updated_s >= POLL_S):
                retained = self.store.retained(retained_ns)
                retained_ns = retained[-1].retained_ns if retained else retained_ns
                search.update(self.store.live(), retained)
                updated_s = clock.monotonic()
            # Most nodes have nothing for a job, and need not wait for a thread.
            if search.is_idle:
                batch = search.step()
            else:
                async with self._threads:
                    batch = await asyncio.to_thread(search.step)
            if batch != sent or batch.records or clock.monotonic() - sent_s >= KEEPALIVE_S:
                await _send(stream, batch)
                sent, sent_s = batch, clock.monotonic()
            if search.is_idle:
                if not follow:
                    return await stream.finish()
                await asyncio.sleep(POLL_S)

    def collect(self, registry: Registry) -> None:
        """Report metrics."""
        retained = self.store.retained()
        registry.gauge(f"{_METRICS}.retained_allocations", len(retained))
        registry.gauge(
            f"{_METRICS}.retained_bytes", sum(archive.disk_bytes for archive in retained)
        )
        registry.total(f"{_METRICS}.evicted_allocations", self.store.evicted)
        registry.total(f"{_METRICS}.retention_failures", self.store.failures)
        for shipper in (*self._shippers, *self._cluster_shippers):
            for name, value in vars(shipper.counters).items():
                registry.total(f"{_METRICS}.shipping.{name}", value, receiver=shipper.name)


async def _send(stream: Stream, batch: LogBatch) -> None:
    data = msgspec.msgpack.encode(batch)
    for start in range(0, len(data), WINDOW):
        end = start + WINDOW
        await stream.send((MORE if end < len(data) else LAST) + data[start:end])


def _receivers(settings: TaskLogs) -> list[Receiver]:
    receivers: list[Receiver] = []
    if settings.otlp is not None:
        from nomadpy.agent.task_logs.otlp import OtlpReceiver

        receivers.append(OtlpReceiver(settings.otlp))
    if settings.syslog is not None:
        from nomadpy.agent.task_logs.syslog import SyslogReceiver

        receivers.append(SyslogReceiver(settings.syslog))
    return receivers
