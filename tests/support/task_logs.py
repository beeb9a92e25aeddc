"""A node's task logs on a real disk, written by the supervisor's writer and read by the real service."""

import asyncio
import contextlib
import itertools
import json
import shutil

import msgspec

from nomadpy.agent.drivers.supervisor.rotation import RotatingLog
from nomadpy.agent.task_logs.receiver import NodeLabels
from nomadpy.agent.task_logs.search import Search
from nomadpy.agent.task_logs.service import TaskLogService
from nomadpy.agent.task_logs.sources import Source
from nomadpy.agent.task_logs.store import Live
from nomadpy.config.task_logs import Retention, TaskLogs
from nomadpy.models.calls.job_logs import NodeLogsRead
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.metrics import Registry

SECOND = 1_000_000_000
NOON = 1_767_268_800 * SECOND
"""2026-01-01T12:00:00Z"""
NODE = NodeLabels("9f1c2d3e-0000-4000-8000-000000000001", "node-1", "dc1", "global")
KEEP = Retention(min_free_percent=0)
"""Retention that does not depend on how full this machine's disk is."""


class WallClock(SystemClock):
    """A wall clock that the test sets."""

    def __init__(self):
        self.ns = NOON
        self.skew_ns = 0

    def now_ns(self):
        return self.ns + self.skew_ns

    def monotonic(self):
        return SystemClock.monotonic() + (self.ns - NOON) / SECOND


class LogNode:
    """A client's directories and log service. `start` creates a new service, as an agent restart does."""

    def __init__(self, directory, retention=KEEP, **receivers):
        self.folder = directory
        self.clock = WallClock()
        self.settings = TaskLogs(retention=retention, **receivers)
        self.live = {}
        self._numbers = itertools.count(1)
        self.start()

    def start(self):
        self.service = TaskLogService(
            self.settings,
            str(self.folder / "client"),
            self.clock,
            SystemEntropy(),
            live=lambda: list(self.live.values()),
            alloc_root=lambda alloc_id: str(self.folder / "alloc" / alloc_id),
            node=lambda: NODE,
        )
        self.store = self.service.store

    @contextlib.asynccontextmanager
    async def running(self):
        """Run a new service, including its shippers."""
        self.start()
        restored = asyncio.Event()
        restored.set()
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.service.run(restored))
            await self.service.ready.wait()
            yield
            task.cancel()

    def place(self, job_id="web", *, namespace="default", tasks=("main",), **fields):
        source = Source(
            alloc_id=f"{next(self._numbers):08x}-0000-4000-8000-000000000000",
            added_ns=self.clock.ns,
            namespace=namespace,
            job_id=job_id,
            group="group",
            tasks=tasks,
            **fields,
        )
        self.logs(source).mkdir(parents=True)
        self.live[source.key] = Live(source, frozenset(), False)
        return source

    def logs(self, source):
        return self.folder / "alloc" / source.alloc_id / "alloc" / "logs"

    def writer(self, source, name="main.stdout", *, max_files=100, max_bytes=1 << 20):
        root = self.folder / "alloc" / source.alloc_id
        return RotatingLog(
            str(self.logs(source) / name),
            max_files=max_files,
            max_bytes=max_bytes,
            times_dir=str(root / ".nomadpy" / "log-times"),
        )

    def write(self, source, data, second=0, name="main.stdout", **limits):
        with contextlib.closing(self.writer(source, name, **limits)) as writer:
            writer.write(data, NOON + round(second * SECOND))

    def finish(self, source):
        self.live[source.key] = Live(source, frozenset(source.tasks), True)

    async def collect(self, source):
        """Garbage collect an allocation."""
        self.finish(source)
        await self.store.retain(source)
        shutil.rmtree(self.folder / "alloc" / source.alloc_id)
        del self.live[source.key]

    def search(self, job_id="web", *, namespace="default", **filters):
        request = NodeLogsRead(node_id=NODE.id, namespace=namespace, job_id=job_id, **filters)
        return LogSearchRun(
            self, Search(request, self.store.files, self.clock, node_name=NODE.name)
        )

    def messages(self, job_id="web", **filters):
        return self.search(job_id, **filters).messages()

    def metric(self, name):
        registry = Registry()
        self.service.collect(registry)
        gauges = msgspec.json.decode(registry.json_body())["Gauges"]
        return sum(g["Value"] for g in gauges if g["Name"] == f"nomad.client.task_logs.{name}")


class LogSearchRun:
    """A search in progress."""

    def __init__(self, node, search):
        self._node = node
        self._search = search
        self.warnings = []
        self.positions = {}

    def lines(self, *, steps=None):
        """Return the lines that are new since the last call."""
        self._search.update(self._node.store.live(), self._node.store.retained())
        new_lines = []
        for _ in range(steps) if steps else itertools.count():
            batch = self._search.step()
            new_lines += map(json.loads, b"".join(batch.records).split(b"\n")[:-1])
            self.warnings += batch.warnings
            self.positions.update(batch.positions)
            if self._search.is_idle:
                break
        return new_lines

    def messages(self, **options):
        return [line["Message"] for line in self.lines(**options)]
