"""Services of a real agent that is partitioned and returns while its task keeps running."""

from typing import Any

from nomadpy.models.calls import JobWrite
from nomadpy.rpc.methods import jobs
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster
from nomadpy.simulator.invariants import until
from nomadpy.simulator.real_agents.host import RealClient
from nomadpy.state.engine.snapshot import Snapshot
from tests.support.server.server_world import job as make_job

SECOND = 1_000_000_000


def test_partitioned_nodes_services_are_removed_and_restored() -> None:
    async def main() -> None:
        cluster = SimCluster(1, servers=1, clients=1, make_client=RealClient)
        try:
            await cluster.start()
            (host,) = cluster.clients
            assert isinstance(host, RealClient)
            host.calm = True

            def state() -> Snapshot:
                leader = cluster.leader()
                assert leader is not None
                assert leader.process is not None
                return leader.process.store.snapshot()

            def missing(count: int) -> Any:
                def poll() -> str:
                    actual = len(list(state().services()))
                    return "" if actual == count else f"{actual} services"

                return poll

            def not_ready() -> str:
                if cluster.leader() is None:
                    return "no leader"
                return "" if any(n.status == "ready" for n in state().nodes()) else "no node"

            await until(not_ready, 60.0, "a node")
            group = {
                "Services": [{"Name": "web", "PortLabel": "80"}],
                "Disconnect": {"LostAfter": 3600 * SECOND, "Replace": False},
            }
            leader = cluster.leader()
            assert leader is not None
            assert leader.process is not None
            await leader.process.server.call(
                jobs.REGISTER, JobWrite(job=make_job("web", group=group))
            )
            await until(missing(1), 30.0, "the service")
            tasks = host.running
            cluster.network.partition([host.name], [leader.name])
            await until(missing(0), 120.0, "the service to end")
            assert host.running == tasks
            cluster.network.heal()
            await until(missing(1), 60.0, "the service to come back")
            assert host.running == tasks
        finally:
            await cluster.close()

    virtual.run(main)
