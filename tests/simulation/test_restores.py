"""After a restore, nodes report again what has happened since the snapshot."""

import asyncio
from collections.abc import Callable

import pytest

from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator import agents
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.faults import Faults
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import RESTORED
from tests.support.simulation.waiting import until


def state(cluster: SimCluster) -> Snapshot:
    leader = cluster.leader()
    assert leader is not None
    assert leader.process is not None
    return leader.process.store.snapshot()


def statuses(cluster: SimCluster) -> list[str]:
    return [a.client_status for a in state(cluster).allocs_by_job("default", "short")]


def short_job(kind: str) -> dict[str, object]:
    task = {
        "Name": "task",
        "Driver": "mock_driver",
        "Config": {"run_for": 8, "exit_code": int(kind == "service")},
        "Resources": {"CPU": 100, "MemoryMB": 100},
    }
    never = {"Attempts": 0, "Unlimited": False}
    return {
        "ID": "short",
        "Name": "short",
        "Type": kind,
        "Datacenters": ["dc1"],
        "TaskGroups": [{"Name": "group", "Count": 2, "ReschedulePolicy": never, "Tasks": [task]}],
    }


async def saved_while_running_restored_when_ended(cluster: SimCluster, kind: str) -> None:
    faults = Faults(cluster, SeededEntropy("operator"))
    await cluster.start()
    await until(lambda: cluster.leader() is not None)
    await until(lambda: len(list(state(cluster).nodes())) == len(cluster.clients))
    leader = cluster.leader()
    assert leader is not None
    assert leader.process is not None
    request = JobWrite(job=short_job(kind), options=WriteOptions(request_id="r1"))
    await leader.process.server.call(jobs.REGISTER, request)
    await until(lambda: statuses(cluster) == ["running"] * 2)
    await faults._save()
    await until(lambda: statuses(cluster) == ["complete" if kind == "batch" else "failed"] * 2)
    await faults._restore()
    assert state(cluster).table_index(RESTORED) > 0
    assert not faults.unanswered_restore


def run_scenario(scenario: Callable[[SimCluster], object], kind: str = "service") -> None:
    async def main() -> None:
        cluster = SimCluster(21, servers=3, clients=2)
        try:
            await saved_while_running_restored_when_ended(cluster, kind)
            await scenario(cluster)  # type: ignore[misc]
        finally:
            await cluster.close()

    virtual.run(main)


def test_exits_since_the_snapshot_are_reported_within_seconds() -> None:
    async def scenario(cluster: SimCluster) -> None:
        assert statuses(cluster) == ["running"] * 2
        await until(lambda: statuses(cluster) == ["failed"] * 2, seconds=5)

    run_scenario(scenario)


def test_a_run_that_has_finished_since_the_snapshot_is_never_shown_as_running() -> None:
    async def scenario(cluster: SimCluster) -> None:
        assert statuses(cluster) == ["complete"] * 2
        await asyncio.sleep(120)
        assert statuses(cluster) == ["complete"] * 2

    run_scenario(scenario, "batch")


def test_control_agents_that_report_only_changes_leave_it_running_forever(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    original_init = agents.SimAgent.__init__

    def ignore_restores(self: agents.SimAgent, *parts: object, **kwargs: object) -> None:
        original_init(self, *parts, **kwargs)  # type: ignore[arg-type]
        self._restored = 1 << 60

    monkeypatch.setattr(agents.SimAgent, "__init__", ignore_restores)

    async def scenario(cluster: SimCluster) -> None:
        await asyncio.sleep(120)
        assert statuses(cluster) == ["running"] * 2

    run_scenario(scenario)
