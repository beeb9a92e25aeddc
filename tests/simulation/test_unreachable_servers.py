"""Tasks of a real agent that reaches no server for an hour of virtual time."""

import asyncio
from typing import Any

import pytest

from nomadpy.models.calls import JobWrite
from nomadpy.rpc.methods import jobs
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import until
from nomadpy.simulator.real_agents.host import RealClient
from tests.support.server.server_world import job as make_job

SECOND = 1_000_000_000
HOUR_S = 3600.0


@pytest.mark.slow
@pytest.mark.parametrize("keeps_running", [True, pytest.param(False, marks=pytest.mark.long)])
def test_after_an_hour_without_servers_every_task_runs_once(keeps_running: bool) -> None:
    """keeps_running: whether the group tolerates a longer disconnect. If not, the task is replaced when its node returns."""

    async def main() -> None:
        cluster = SimCluster(1, servers=1, clients=1, make_client=RealClient)
        try:
            await cluster.start()
            (host,) = cluster.clients
            assert isinstance(host, RealClient)
            host.calm = True

            def statuses() -> list[tuple[str, str]]:
                leader = cluster.leader()
                if leader is None or leader.process is None:
                    return []
                rows = leader.process.store.snapshot().allocs()
                return sorted((a.desired_status, a.client_status) for a in rows)

            def status_mismatch(*expected: tuple[str, str]) -> Any:
                return lambda: "" if statuses() == sorted(expected) else f"{statuses()}"

            def not_ready() -> str:
                leader = cluster.leader()
                if leader is None or leader.process is None:
                    return "no leader"
                nodes = leader.process.store.snapshot().nodes()
                return "" if any(n.status == "ready" for n in nodes) else "no node"

            await until(not_ready, 60.0, "a node")
            group = {"Disconnect": {"LostAfter": 2 * 3600 * SECOND, "Replace": False}}
            leader = cluster.leader()
            assert leader is not None
            assert leader.process is not None
            job_spec = make_job(
                "web", group=group if keeps_running else {"Disconnect": {"LostAfter": 60 * SECOND}}
            )
            await leader.process.server.call(jobs.REGISTER, JobWrite(job=job_spec))
            await until(status_mismatch(("run", "running")), 30.0, "the task")
            tasks = host.running
            cluster.network.partition([host.name], [leader.name])
            while_disconnected = ("run", "unknown") if keeps_running else ("stop", "lost")
            await until(status_mismatch(while_disconnected), HOUR_S, "servers to miss the node")
            await asyncio.sleep(HOUR_S)
            assert host.running == tasks
            cluster.network.heal()
            after = (
                [("run", "running")] if keeps_running else [("run", "running"), ("stop", "lost")]
            )
            await until(status_mismatch(*after), 300.0, "the task after its node is back")
            assert len(host.running) == 1
            assert (host.running == tasks) is keeps_running
        finally:
            await cluster.close()

    virtual.run(main)
