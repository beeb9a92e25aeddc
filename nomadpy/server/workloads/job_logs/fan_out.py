"""Serve one log request: query the nodes, merge their lines, and report the nodes that did not respond.

The output is JSON lines. Each is a log line, a Warning, an Unreachable node, the Summary that follows the existing
logs, or an empty heartbeat.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from nomadpy.models.calls.job_logs import LAST, LogBatch, LogPosition, NodeLogsRead
from nomadpy.rpc.caller import Caller, Stream
from nomadpy.rpc.frames import MAX_FRAME, WINDOW
from nomadpy.rpc.methods import job_logs
from nomadpy.runtime.errors import DefiniteError, NomadError, NotFoundError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.workloads.job_logs.merge import Merge

FIRST_BATCH_S = 10.0
NEXT_BATCH_S = 30.0
HEARTBEAT_S = 10.0
RESCAN_S = 1.0
MAX_CONNECTING = 128
MAX_NODES_WITH_LOGS = 256
"""Each one can have about 1 MiB buffered on the server."""

_decode = msgspec.msgpack.Decoder(LogBatch).decode


class Target(NamedTuple):
    """A node to query. is_visible: the caller may learn its name and ID."""

    id: str
    name: str
    is_visible: bool = True


class _Node:
    def __init__(self, target: Target) -> None:
        self.target = target
        self.positions: dict[str, LogPosition] = {}
        self.taken = asyncio.Event()
        self.is_active = False
        self.is_failing = False
        self.tail = 0
        """Only the first query skips earlier lines. A later one must return everything that was written since."""


class FanOut:
    """One request."""

    def __init__(
        self,
        caller: Caller,
        request: NodeLogsRead,
        out: Stream,
        *,
        job_exists: bool,
        followed: Callable[[], list[Target]] | None = None,
    ) -> None:
        """followed: returns the nodes that have the job's allocations now. None ends after the existing logs."""
        self._caller = caller
        self._request = request
        self._out = out
        self._job_exists = job_exists
        self._followed = followed
        self._merge = Merge()
        self._nodes: dict[str, _Node] = {}
        self._notices: list[object] = []
        self._changed = asyncio.Event()
        self._connecting = asyncio.Semaphore(MAX_CONNECTING)
        self._with_logs: set[str] = set()
        self._running: set[asyncio.Task[None]] = set()
        self._allocations = 0
        self._tasks: set[str] = set()

    async def run(self, targets: Iterable[Target]) -> None:
        """Stream until the logs end, or until canceled. Raises NomadError if the reader is gone."""
        await self._out.send(b"{}\n")
        failure: NomadError | None = None
        async with asyncio.TaskGroup() as group:
            self._group = group
            following = {target.id for target in self._followed()} if self._followed else set()
            for target in targets:
                self._merge.expect(target.id)
                self._start(target, follow=target.id in following)
                self._nodes[target.id].tail = self._request.tail
            try:
                await self._write()
            except NomadError as error:
                failure = error
            for task in self._running:
                task.cancel()
        if failure is not None:
            raise failure
        await self._out.finish()

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        sent_s = scanned_s = loop.time()
        summarized = False
        while True:
            self._changed.clear()
            waiting = self._merge.holding()
            records = [_line(notice) for notice in self._notices] + self._merge.take()
            self._notices.clear()
            if not summarized and self._merge.is_caught_up:
                summarized = True
                records.append(_line({"Summary": self._summary()}))
            if records or loop.time() - sent_s >= HEARTBEAT_S:
                await self._send(records or [b"{}\n"])
                sent_s = loop.time()
            for node_id in waiting:
                self._nodes[node_id].taken.set()
            if summarized and self._followed is None:
                return
            if self._followed is not None and loop.time() - scanned_s >= RESCAN_S:
                scanned_s = loop.time()
                for target in self._followed():
                    self._start(target, follow=True)
            await wait_at_most(self._changed, RESCAN_S)

    async def _send(self, records: list[bytes]) -> None:
        data = b"".join(records)
        for start in range(0, len(data), WINDOW):
            await self._out.send(data[start : start + WINDOW])
            # Sending does not yield while the reader keeps up.
            await asyncio.sleep(0)

    def _summary(self) -> dict[str, object]:
        return {
            "JobExists": self._job_exists,
            "Allocations": self._allocations,
            "Tasks": sorted(self._tasks),
        }

    def _start(self, target: Target, *, follow: bool) -> None:
        node = self._nodes.setdefault(target.id, _Node(target))
        node.target = target
        if not node.is_active:
            node.is_active = True
            task = self._group.create_task(self._query(node, follow), name=f"logs {target.id}")
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    async def _query(self, node: _Node, follow: bool) -> None:
        target = node.target
        try:
            await self._read(node, follow)
        except (NomadError, TimeoutError, msgspec.DecodeError) as error:
            if not node.is_failing:
                visible = target if target.is_visible else Target("", "")
                # An error's text can name the node.
                reason = _reason(error) if target.is_visible else "it did not respond"
                notice = {"NodeID": visible.id, "NodeName": visible.name, "Reason": reason}
                self._notices.append({"Unreachable": notice})
            node.is_failing = True
        finally:
            self._with_logs.discard(target.id)
            self._merge.release(target.id)
            self._changed.set()
        await self._wait_consumed(node)
        node.is_active = False

    async def _read(self, node: _Node, follow: bool) -> None:
        request = msgspec.structs.replace(
            self._request,
            node_id=node.target.id,
            follow=follow,
            resume=dict(node.positions),
            tail=node.tail,
        )
        node.tail = 0
        async with contextlib.AsyncExitStack() as stack:
            async with self._connecting, asyncio.timeout(FIRST_BATCH_S):
                stream = await stack.enter_async_context(
                    self._caller.open(job_logs.SEARCH, request)
                )
                batch = await _receive(stream)
            while batch is not None:
                self._accept(node, batch)
                await self._wait_consumed(node)
                async with asyncio.timeout(NEXT_BATCH_S):
                    batch = await _receive(stream)

    def _accept(self, node: _Node, batch: LogBatch) -> None:
        target = node.target
        if batch.records and target.id not in self._with_logs:
            if len(self._with_logs) >= MAX_NODES_WITH_LOGS:
                raise DefiniteError(
                    f"more than {MAX_NODES_WITH_LOGS} nodes have matching logs; narrow the search"
                )
            self._with_logs.add(target.id)
        if node.is_failing:
            node.is_failing = False
            self._notices.append({"Warning": f"reconnected to node {target.name}"})
        self._notices += [{"Warning": f"node {target.name}: {text}"} for text in batch.warnings]
        self._allocations += batch.allocations
        self._tasks.update(batch.tasks)
        node.positions.update(batch.positions)
        self._merge.put(target.id, batch)
        self._changed.set()

    async def _wait_consumed(self, node: _Node) -> None:
        while self._merge.holds(node.target.id):
            node.taken.clear()
            await node.taken.wait()


async def _receive(stream: Stream) -> LogBatch | None:
    """Return the next batch, or None at the end. Raises NomadError and msgspec.DecodeError."""
    data = bytearray()
    while (chunk := await stream.receive()) is not None:
        data += chunk[1:]
        if chunk.startswith(LAST):
            batch = _decode(data)
            if len(batch.times) == len(batch.records):
                return batch
        if chunk.startswith(LAST) or len(data) > MAX_FRAME:
            raise DefiniteError("it sent a malformed response")
    return None


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "it did not respond in time"
    if isinstance(error, NotFoundError):
        return "it is not connected to any server"
    return str(error)


def _line(value: object) -> bytes:
    return msgspec.json.encode(value) + b"\n"
