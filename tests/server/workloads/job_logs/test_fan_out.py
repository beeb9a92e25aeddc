"""A server merges the logs of nodes that are slow, silent or failing. These tests run on virtual time."""

import asyncio
import contextlib
import json
import random

import msgspec
import pytest

from nomadpy.models.calls.job_logs import LAST, MORE, LogBatch, LogPosition, NodeLogsRead
from nomadpy.rpc.streams import local_pair
from nomadpy.runtime.errors import ConnectionLostError, NotFoundError
from nomadpy.server.workloads.job_logs import fan_out
from nomadpy.server.workloads.job_logs.fan_out import FanOut, Target

REQUEST = NodeLogsRead(node_id="", namespace="default", job_id="web")
FOREVER = 10.0**6


def batch(*times, **fields):
    records = [b'{"Time":%d}\n' % time for time in times]
    return LogBatch(times=list(times), records=records, **fields)


class Script:
    """One node's stream: batches, delays in seconds, and errors."""

    def __init__(self, steps):
        self._chunks = []
        for step in steps:
            data = msgspec.msgpack.encode(step) if isinstance(step, LogBatch) else None
            self._chunks += [MORE + data[:1], LAST + data[1:]] if data else [step]

    async def receive(self):
        while self._chunks:
            step = self._chunks.pop(0)
            if isinstance(step, Exception):
                raise step
            if isinstance(step, bytes):
                return step
            await asyncio.sleep(step)
        return None


class Nodes:
    """A Caller with one script for each connection to a node."""

    def __init__(self, **scripts):
        self.scripts = scripts
        self.requests = []

    @contextlib.asynccontextmanager
    async def open(self, _method, request):
        self.requests.append(request)
        yield Script(self.scripts[request.node_id].pop(0))


async def read(nodes, *, hidden=(), followed=None, until=None):
    ours, theirs = local_pair()
    targets = [Target(name, name, name not in hidden) for name in nodes.scripts]
    lines = []
    async with asyncio.TaskGroup() as group:
        serving = FanOut(nodes, REQUEST, theirs, job_exists=True, followed=followed)
        task = group.create_task(serving.run(targets))
        while until not in lines and (chunk := await ours.receive()) is not None:
            lines += filter(None, map(json.loads, chunk.splitlines()))
        task.cancel()
    return lines


def values_of(lines, key):
    return [line[key] for line in lines if key in line]


@pytest.mark.parametrize("seed", range(20))
async def test_lines_come_out_in_time_order_however_the_batches_arrive(seed):
    draw = random.Random(seed)
    scripts, everything = {}, []
    for node in range(5):
        times = sorted(draw.choices(range(100), k=draw.randrange(30)))
        everything += times
        steps = []
        while times:
            count = draw.randrange(5)
            sent, times = times[:count], times[count:]
            steps += [draw.uniform(0, 3), batch(*sent, through_ns=draw.choice([0, *times[:1]]))]
        scripts[f"n{node}"] = [[*steps, batch(caught_up=True, allocations=1, tasks=["main"])]]
    lines = await read(Nodes(**scripts))
    assert values_of(lines, "Time") == sorted(everything)
    assert lines[-1] == {"Summary": {"JobExists": True, "Allocations": 5, "Tasks": ["main"]}}


async def test_a_clock_that_was_set_back_neither_reorders_nor_blocks_a_nodes_lines():
    nodes = Nodes(a=[[batch(50, 10, through_ns=11), batch(11, caught_up=True)]], b=[[batch(30)]])
    assert values_of(await read(nodes), "Time") == [30, 50, 10, 11]


async def test_each_node_that_fails_is_reported_and_the_others_are_still_read():
    nodes = Nodes(
        fine=[[batch(1, 5, caught_up=True)]],
        down=[[NotFoundError("No path to node")]],
        silent=[[FOREVER]],
        stalls=[[batch(2), FOREVER]],
        garbled=[[LAST + b"\xc1"]],
        secret=[[ConnectionLostError("secret at 10.0.0.9")]],
    )
    lines = await read(nodes, hidden=["secret"])
    assert values_of(lines, "Time") == [1, 2, 5]
    reasons = {line["NodeName"]: line["Reason"] for line in values_of(lines, "Unreachable")}
    assert set(reasons) == {"down", "silent", "stalls", "garbled", ""}
    assert "secret" not in json.dumps(lines)


async def test_following_reconnects_with_positions_and_reports_an_outage_once():
    positions = {"alloc/main.stdout": LogPosition(3, 40)}
    lost = ConnectionLostError("gone")
    nodes = Nodes(
        a=[[batch(1, caught_up=True, positions=positions), lost], [lost], [batch(2), FOREVER]]
    )
    lines = await read(nodes, followed=lambda: [Target("a", "a")], until={"Time": 2})
    assert values_of(lines, "Time") == [1, 2]
    assert len(values_of(lines, "Unreachable")) == 1
    assert values_of(lines, "Warning") == ["reconnected to node a"]
    assert [request.resume for request in nodes.requests] == [{}, positions, positions]


async def test_following_holds_streams_only_to_nodes_with_allocations():
    nodes = Nodes(idle=[[batch(caught_up=True)]], later=[[batch(caught_up=True)], [batch(7), 9.0]])

    def followed():
        return [Target("later", "later")] if nodes.requests else []

    await read(nodes, followed=followed, until={"Time": 7})
    requested = [(request.node_id, request.follow) for request in nodes.requests]
    assert requested == [("idle", False), ("later", False), ("later", True)]


async def test_nodes_beyond_the_limit_are_reported_instead_of_buffered(monkeypatch):
    monkeypatch.setattr(fan_out, "MAX_NODES_WITH_LOGS", 2)
    nodes = Nodes(**{f"n{n}": [[batch(n + 1), 1.0, batch(caught_up=True)]] for n in range(3)})
    lines = await read(nodes)
    assert values_of(lines, "Time") == [1, 2]
    assert "more than 2 nodes have matching logs" in values_of(lines, "Unreachable")[0]["Reason"]
