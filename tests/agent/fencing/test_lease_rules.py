"""When a node may start an allocation's tasks, what it promises the servers, and when it stops them."""

import asyncio
import contextlib
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.fencing import lease
from nomadpy.agent.fencing.base import Deadline
from nomadpy.models.calls import LeaseReply
from nomadpy.runtime.errors import UnreachableError
from nomadpy.runtime.event_loop.notifier import ChangeNotifier

GRANTED, WAITING, REVOKED = LeaseReply(granted=True), LeaseReply(waiting_for="x"), LeaseReply()


class Node:
    """An allocation with a lease of 20 s and a kill timeout of 5 s. Time starts at 0, and the last reply repeats."""

    def __init__(self, *replies, armed=None, has_task=False, delay_s=0):
        self.now = asyncio.get_running_loop().time
        self.requests, self.fenced_at = [], None
        self._replies, self._delay_s = list(replies), delay_s
        self.watchdogs = Mock(arm=AsyncMock(), deadline=lambda _: armed)
        self.runner = Mock(
            tasks={"db": Mock(may_have_workload=has_task, is_running=has_task)},
            definitions=lambda: ["db"],
            restored=asyncio.Event(),
            updates=ChangeNotifier(),
            fence=self._fence,
        )
        self.runner.alloc.lease_s = 20.0
        self.runner.restored.set()
        clock = Mock(monotonic=self.now)
        context = Mock(watchdogs=self.watchdogs, clock=clock, kill_timeout_ns=lambda *_: 5 * 10**9)
        self.lease = lease.AllocLease(context, self.runner, self._renew)

    def _fence(self, _reason):
        self.fenced_at = round(self.now(), 2)

    async def _renew(self, _alloc_id, stops_within_s, enforced):
        self.requests.append((stops_within_s, enforced))
        await asyncio.sleep(self._delay_s)
        reply = self._replies.pop(0) if len(self._replies) > 1 else self._replies[0]
        if reply is None:
            raise UnreachableError("cut off")
        return reply

    @contextlib.asynccontextmanager
    async def running(self, seconds):
        task = asyncio.create_task(self.lease.run())
        await asyncio.sleep(seconds)
        yield
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


@pytest.fixture(autouse=True)
def lease_durations(monkeypatch):
    monkeypatch.setattr(lease, "lease_s", lambda alloc: alloc.lease_s)


async def test_a_grant_arms_the_watchdog_within_the_time_that_was_promised():
    node = Node(GRANTED)
    async with node.running(1):
        assert node.requests == [(25, True)]
        node.watchdogs.arm.assert_awaited_once_with(node.runner.alloc.id, Deadline(20, 25))
        await asyncio.sleep(60)
        assert (node.lease.allows_start, node.fenced_at) == (True, None)


@pytest.mark.parametrize("reply", [WAITING, None])
@pytest.mark.parametrize("armed", [None, Deadline(90, 95)])
async def test_nothing_starts_without_a_grant(reply, armed):
    node = Node(reply, armed=armed)
    async with node.running(60):
        assert (node.lease.allows_start, node.fenced_at) == (False, None)


async def test_a_revoked_lease_stops_the_allocation_before_its_deadline():
    node = Node(GRANTED, REVOKED)
    async with node.running(5):
        assert (node.lease.allows_start, node.fenced_at) == (False, 2)


@pytest.mark.parametrize(("now_s", "allowed"), [(19.5, True), (20, False), (20.5, False)])
async def test_an_agent_that_was_frozen_starts_nothing_after_the_deadline(now_s, allowed):
    node = Node(GRANTED)
    async with node.running(1):
        pass
    await asyncio.sleep(now_s - 1)
    assert node.lease.allows_start is allowed


@pytest.mark.parametrize(
    ("signal_s", "requests", "fenced_at"), [(-5, False, 0), (0, False, 0), (0.7, True, None)]
)
async def test_a_restarted_agent_renews_only_a_lease_with_time_left(signal_s, requests, fenced_at):
    node = Node(GRANTED, armed=Deadline(signal_s, signal_s + 5), has_task=True)
    async with node.running(1):
        assert (bool(node.requests), node.fenced_at) == (requests, fenced_at)


@pytest.mark.parametrize("delay_s", [2.9999, 60])
async def test_a_grant_that_arrives_at_or_after_the_deadline_is_too_late(delay_s):
    node = Node(GRANTED, armed=Deadline(3, 8), delay_s=delay_s)
    async with node.running(4):
        assert (node.lease.allows_start, node.fenced_at) == (False, 3)


async def test_tasks_that_predate_the_lease_are_covered_before_the_servers_reply():
    node = Node(None, has_task=True)
    async with node.running(30):
        assert node.watchdogs.arm.await_args_list[0].args[1] == Deadline(20, 25)
        assert node.fenced_at == 20


async def test_the_servers_learn_of_a_longer_deadline_that_is_still_armed():
    node = Node(GRANTED, armed=Deadline(90, 95))
    await asyncio.sleep(10)
    async with node.running(1):
        assert node.requests == [(85, True)]


@pytest.mark.parametrize(
    ("has_task", "is_covered", "enforced"),
    [(True, True, True), (True, False, False), (False, False, True)],
)
async def test_a_lease_is_enforced_only_if_the_watchdog_can_kill(has_task, is_covered, enforced):
    node = Node(GRANTED, has_task=has_task)
    node.watchdogs.covers.return_value = is_covered
    async with node.running(1):
        assert node.requests == [(25, enforced)]


async def test_a_lease_without_watchdogs_is_not_enforced_and_can_be_removed():
    node = Node(GRANTED)
    node.lease._watchdogs = None
    async with node.running(1):
        assert node.requests == [(25, False)]
        node.runner.alloc.lease_s = None
        await asyncio.sleep(60)
        assert node.fenced_at is None


async def test_nothing_starts_if_the_watchdog_cannot_be_armed():
    node = Node(GRANTED)
    node.watchdogs.arm.side_effect = OSError("no space")
    async with node.running(5):
        assert not node.lease.allows_start


async def test_removing_the_setting_disarms_the_watchdog_and_forgets_the_grant():
    node = Node(GRANTED, WAITING)
    async with node.running(1):
        node.runner.alloc.lease_s = None
        await asyncio.sleep(60)
        node.watchdogs.disarm.assert_called_once()
        assert (node.lease.allows_start, node.fenced_at) == (True, None)
        node.runner.alloc.lease_s = 20.0
        node.runner.updates.beat()
        await asyncio.sleep(1)
        assert (len(node.requests) > 1, node.lease.allows_start) == (True, False)


async def test_a_task_waits_for_the_grant():
    node = Node(WAITING, WAITING, GRANTED)
    async with node.running(0):
        await node.lease.wait()
        assert (len(node.requests), node.lease.allows_start) == (3, True)
