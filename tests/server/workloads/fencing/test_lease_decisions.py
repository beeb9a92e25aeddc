"""Which leases the servers grant, when they expire, and what they prove. The state is a stand-in with one allocation."""

import asyncio
import contextlib
import math
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.allocations.lease import Lease
from nomadpy.models.calls import LeaseRequest
from nomadpy.models.jobs.job import Job, TaskGroup, VolumeRequest
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.workloads.fencing import keeper, rules
from nomadpy.state.schema import LEASES

NODE = Node(id="n", secret_id="s")


def alloc(name="a", *, leased=True, volumes=None, **fields):
    duration = 30 * 10**9 if leased else None
    group = TaskGroup(name="g", stop_after_client_disconnect=duration, volumes=volumes)
    defaults = {"desired_status": "run", "client_status": "running", "node_id": "n"}
    job = Job(id="j", task_groups=[group])
    return Allocation(
        id=name, name="j.g[0]", namespace="default", task_group="g", job=job, **defaults | fields
    )


def lease(name="a", **fields):
    held = Lease(
        alloc_id=name,
        namespace="default",
        node_id="n",
        stops_within_s=30,
        guards=("alloc:j.g[0]",),
        modify_index=7,
    )
    return replace(held, **fields)


def state(*rows, node=NODE):
    allocs = {row.id: row for row in rows if isinstance(row, Allocation)}
    leases = {row.alloc_id: row for row in rows if isinstance(row, Lease)}
    return SimpleNamespace(alloc=allocs.get, node=lambda _: node, rows=lambda _: leases)


@pytest.fixture(autouse=True)
def guard_index(monkeypatch):
    def select(leases, _index, key):
        return [row for row in leases.values() if key[1] in row.guards]

    monkeypatch.setattr(rules, "select", select)


LOST, EXITED = alloc(client_status="lost"), alloc(client_status="complete")


@pytest.mark.parametrize(
    ("snapshot", "expected"),
    [
        (state(EXITED), "stopped"),
        (state(LOST), "unfenced"),
        (state(LOST, lease()), "leased"),
        (state(LOST, lease(expired=True)), "stopped"),
        (state(LOST, lease(expired=True), node=None), "stopped"),
        (state(LOST, lease(expired=True, enforced=False)), "unfenced"),
        (state(alloc(), lease(expired=True)), "leased"),
        (state(alloc(leased=False), lease()), "unfenced"),
    ],
)
def test_only_an_exit_or_an_enforced_expiry_proves_that_tasks_have_stopped(snapshot, expected):
    assert rules.fence_of(snapshot, snapshot.alloc("a")).state == expected


@pytest.mark.parametrize(
    ("snapshot", "blocks", "is_obsolete"),
    [
        (state(LOST, lease()), True, False),
        (state(lease()), True, False),
        (state(LOST, lease(guards=("host:other",))), False, False),
        (state(alloc(), lease()), False, False),
        (state(LOST, lease(expired=True)), False, False),
        (state(lease(expired=True)), False, True),
        (state(EXITED, lease()), False, True),
        (state(alloc(leased=False), lease()), False, True),
    ],
)
def test_a_lease_blocks_and_is_kept_while_its_tasks_may_run(snapshot, blocks, is_obsolete):
    assert (rules.blocking_lease(snapshot, alloc("next")) is not None) is blocks
    assert rules.is_obsolete(snapshot, snapshot.rows(LEASES)["a"]) is is_obsolete


def test_a_lease_guards_the_volumes_that_are_written():
    volumes = {
        "a": VolumeRequest(source="a"),
        "b": VolumeRequest(source="b", type="csi"),
        "c": VolumeRequest(source="c", read_only=True),
    }
    assert rules.guards_of(alloc(volumes=volumes)) == ("alloc:j.g[0]", "csi:b", "host:a")


@pytest.mark.parametrize(
    ("successor", "snapshot", "is_withheld"),
    [
        (alloc("next", leased=False), state(lease()), True),
        (alloc("next"), state(lease()), False),
        (alloc("next", leased=False), state(lease(expired=True)), False),
        (alloc("next", leased=False), state(), False),
        (alloc("next", leased=False, desired_status="stop"), state(lease()), False),
        (alloc("next", leased=False, task_states={"t": TaskState()}), state(lease()), False),
    ],
)
def test_a_successor_is_hidden_from_a_node_that_would_not_wait(successor, snapshot, is_withheld):
    assert rules.is_withheld(snapshot, successor) is is_withheld


class Leader:
    """Records proposals without applying them, as if they had not committed yet."""

    def __init__(self, snapshot):
        self.proposed = []
        core = Mock(
            snapshot=lambda: snapshot,
            raft=AsyncMock(),
            clock=Mock(monotonic=asyncio.get_running_loop().time),
            propose=AsyncMock(side_effect=self.proposed.append),
        )
        services = Mock(core=core)
        self.keeper = keeper.LeaseKeeper(services)
        self._handler = services.router.register.call_args.args[1]

    async def renew(self, stops_within_s=30):
        request = LeaseRequest(
            node_id="n", secret_id="s", alloc_id="a", stops_within_s=stops_within_s, enforced=True
        )
        return await self._handler(None, request)

    async def sweep(self, seconds):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.keeper.run(), seconds)

    def commit(self, table):
        self.keeper.changed(Mock(changes=[Mock(table=table, key="a")]))


@pytest.mark.parametrize(
    ("snapshot", "outcome", "cas"),
    [
        (state(alloc()), "granted", [0]),
        (state(alloc(), lease()), "granted", []),
        (state(alloc(), lease(expired=True)), "granted", [7]),
        (state(alloc(), lease(stops_within_s=20)), "granted", [7]),
        (state(alloc(), lease(stops_within_s=40)), "granted", []),
        (state(alloc(desired_status="stop"), lease()), "granted", []),
        (state(alloc(leased=False)), "granted", []),
        (state(alloc(), lease("earlier")), "waiting", []),
        (state(alloc(desired_status="stop")), "revoked", []),
        (state(alloc(node_id="other")), "revoked", []),
        (state(LOST, lease()), "revoked", []),
        (state(), "revoked", []),
    ],
)
async def test_a_request_is_granted_and_logged_only_when_it_must_be(snapshot, outcome, cas):
    leader = Leader(snapshot)
    reply = await leader.renew()
    assert (reply.granted, bool(reply.waiting_for)) == (outcome == "granted", outcome == "waiting")
    assert [command.cas for command in leader.proposed] == cas


async def test_a_duration_must_be_positive_and_finite():
    leader = Leader(state(alloc()))
    for duration_s in (0, -0.5, math.inf, math.nan):
        with pytest.raises(InvalidRequestError):
            await leader.renew(duration_s)
    await leader.renew(0.5)
    assert leader.proposed[0].lease.stops_within_s == 0.5


@pytest.mark.parametrize("restart", ["renewal", "new leader", "log entry", None])
async def test_a_lease_expires_after_its_duration_with_a_margin_for_clocks_and_kills(restart):
    leader = Leader(state(alloc(), lease()))
    await asyncio.sleep(100)
    await leader.sweep(35.5)
    assert leader.proposed == []
    if restart == "renewal":
        await leader.renew()
    elif restart == "new leader":
        leader.keeper.restore(None)
    else:
        leader.commit(LEASES.name if restart else "allocs")
    await leader.sweep(0.9)
    await leader.sweep(0.1)
    assert [command.lease for command in leader.proposed] == (
        [] if restart else [lease(expired=True)]
    )


async def test_a_renewal_that_races_with_an_expiry_is_logged():
    leader = Leader(state(alloc(), lease()))
    await leader.sweep(40)
    await leader.renew()
    assert (leader.proposed[-1].lease, leader.proposed[-1].cas) == (lease(), 7)


@pytest.mark.parametrize(("holder", "proposed"), [(LOST, set()), (EXITED, {None})])
async def test_an_expired_lease_is_not_logged_again_and_ends_with_its_tasks(holder, proposed):
    leader = Leader(state(holder, lease(expired=True)))
    await leader.sweep(60)
    assert {command.lease for command in leader.proposed} == proposed
