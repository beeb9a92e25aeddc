"""Real agents and servers on virtual time, with a driver whose daemon goes down."""

import asyncio
import contextlib

import pytest

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.calls import JobWrite
from nomadpy.rpc.methods import jobs
from nomadpy.server.workloads.health.assess import record_of
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.simulator.real_agents.scripted_tasks import ScriptedDriver
from nomadpy.state.engine.table import values
from tests.support.server.server_world import job
from tests.support.waiting import until

STICKY = {"EphemeralDisk": {"SizeMB": 110, "Sticky": True}}


class DaemonDriver(ScriptedDriver):
    """While its daemon is down, its tasks keep running, and requests to stop them hang."""

    is_down = False

    def dependencies(self):
        async def probe():
            return Reading(problem="Docker is not responding" if self.is_down else "")

        return [Dependency(name="d", title="Docker", fix="", probe=probe, drivers=(self.name,))]

    async def stop(self, task_id, **options):
        await until(lambda: not self.is_down, seconds=3600, every_s=1)
        await super().stop(task_id, **options)


class Host(RealClient):
    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.calm = True
        self.driver = DaemonDriver("mock_driver", self._script)


class Scene:
    def __init__(self, cluster):
        self.cluster = cluster

    @property
    def state(self):
        return self.cluster.leader().process.store.snapshot()

    def hosts_running(self):
        return [host for host in self.cluster.clients if host.running]

    def health(self):
        record = record_of(self.state, self.state.job("default", "web"))
        return record and (record.health.state, record.health.reason)

    def alerts(self):
        return {alert.kind: alert for alert in values(self.state.rows(ALERTS))}

    async def until(self, condition, seconds):
        await until(condition, seconds=seconds, every_s=0.5)


@contextlib.asynccontextmanager
async def running_job(clients, **fields):
    cluster = SimCluster(1, servers=1, clients=clients, make_client=Host)
    scene = Scene(cluster)
    try:
        await cluster.start()
        await scene.until(cluster.leader, 60)
        await scene.until(
            lambda: [n.status for n in scene.state.nodes()] == ["ready"] * clients, 60
        )
        await cluster.leader().process.server.call(jobs.REGISTER, JobWrite(job=job(**fields)))
        await scene.until(lambda: scene.health() == ("healthy", ""), 60)
        yield scene, scene.hosts_running()[0]
        assert not cluster.broken
    finally:
        await cluster.close()


def test_stateless_work_is_unknown_and_then_starts_elsewhere():
    async def main():
        async with running_job(2) as (scene, host):
            host.driver.is_down = True
            await scene.until(lambda: scene.health()[0] == "failing", 30)
            assert f'Docker is not responding on node "{host.name}"' in scene.health()[1]
            await scene.until(scene.alerts, 25)
            alert = scene.alerts()["dependency-failed"]
            assert (alert.subject, alert.cause) == (f"host/{host.name}", "Docker is not responding")
            await scene.until(lambda: scene.health() == ("healthy", ""), 45)
            assert len(scene.hosts_running()) == 2

            host.driver.is_down = False
            await scene.until(lambda: not host.running and not scene.alerts(), 60)
            assert len(scene.hosts_running()) == 1

    virtual.run(main)


def test_a_short_restart_moves_nothing_and_raises_no_alert():
    async def main():
        async with running_job(2) as (scene, host):
            host.driver.is_down = True
            await asyncio.sleep(25)
            host.driver.is_down = False
            for _ in range(30):
                await asyncio.sleep(5)
                assert not scene.alerts()
            assert [alloc.desired_status for alloc in scene.state.allocs()] == ["run"]
            assert scene.health() == ("healthy", "")

    virtual.run(main)


@pytest.mark.parametrize(
    ("clients", "group"), [(2, STICKY), (1, {})], ids=["it has data", "there is no other node"]
)
def test_work_that_cannot_move_is_reported_and_resumes_in_place(clients, group):
    async def main():
        async with running_job(clients, group=group) as (scene, host):
            host.driver.is_down = True
            await asyncio.sleep(200)
            alerts = scene.alerts()
            assert alerts["job-unhealthy"].incident == alerts["dependency-failed"].incident
            assert "Docker" in alerts["job-unhealthy"].cause
            assert len(list(scene.state.evals())) < 10

            host.driver.is_down = False
            await scene.until(lambda: scene.health() == ("healthy", ""), 15)
            await scene.until(lambda: not scene.alerts(), 60)
            assert [alloc.desired_status for alloc in scene.state.allocs()] == ["run"]
            assert not [row for row in scene.state.evals() if row.status == "blocked"]

    virtual.run(main)
