"""Leases between a server and real clients, on virtual time."""

import asyncio

import pytest

from nomadpy.agent.fencing import lease
from nomadpy.models import calls
from nomadpy.rpc.methods import allocs, jobs, nodes
from nomadpy.runtime.errors import PermissionDeniedError
from nomadpy.server.workloads.fencing.rules import fence_of
from nomadpy.simulator.csi.scenario import SECOND, database_job
from nomadpy.simulator.csi.storage import BLOCK, SHARED
from nomadpy.simulator.real_agents.watchdogs import SimWatchdogs
from nomadpy.state.schema import LEASES
from tests.support.server.csi_world import csi_world


def job(lease_s=30, *, volume=False, kind="service"):
    spec = database_job("db") | {"Type": kind}
    group = spec["TaskGroups"][0]
    del group["Update"], group["ReschedulePolicy"]
    if lease_s:
        group["Disconnect"] = {"StopOnClientAfter": lease_s * SECOND}
    if not volume:
        del group["Volumes"], group["Tasks"][0]["VolumeMounts"]
    return spec


def hosts(site):
    running = [client for client in site.clients if "db" in client.driver.live()]
    assert len(running) <= 1, "two writers"
    return running


async def start(site, spec):
    await site.world.register(spec)
    (host,) = await site.until(lambda: hosts(site))
    await asyncio.sleep(4)
    return host, site.live()[0].id


async def moved_from(site, host):
    await site.until(lambda: hosts(site) not in ([], [host]), "a successor", seconds=120)


async def lost(site, alloc_id):
    await site.until(lambda: site.world.state.alloc(alloc_id).client_status == "lost")


def fence(site, alloc_id):
    return fence_of(site.world.state, site.world.state.alloc(alloc_id)).state


async def test_a_replacement_waits_until_the_tasks_of_a_dead_agent_are_killed():
    async with csi_world(plugin="") as site:
        host, alloc_id = await start(site, job())
        await host.crash(power=False)
        await lost(site, alloc_id)
        assert (fence(site, alloc_id), hosts(site)) == ("leased", [host])
        await moved_from(site, host)
        assert fence(site, alloc_id) == "stopped"
        assert f"Waiting for allocation {alloc_id[:8]}" in str(site.live()[0].task_states)


async def test_an_unfenced_successor_waits_even_after_the_job_and_node_are_purged():
    async with csi_world(plugin="") as site:
        host, _ = await start(site, job())
        await host.crash(power=False)
        await site.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db", purge=True))
        await site.world.call(nodes.PURGE, calls.Write(id=host.node_id))
        await site.world.register(job(None))
        await moved_from(site, host)


async def test_a_lease_outlasts_an_agent_restart_and_ends_with_the_job():
    async with csi_world(plugin="") as site:
        host, alloc_id = await start(site, job())
        index = site.world.state.table_index(LEASES.name)
        await host.upgrade()
        await asyncio.sleep(60)
        assert (host.running, host.driver.started) == ([alloc_id], ["db"])
        assert site.world.state.table_index(LEASES.name) == index, "renewals were logged"
        await site.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await site.until(lambda: not len(site.world.state.rows(LEASES)), seconds=10)


async def test_restarting_an_isolated_agent_does_not_extend_the_lease():
    async with csi_world(plugin="") as site:
        host, _ = await start(site, job())
        site.cut_off(host)
        await asyncio.sleep(25)
        await host.upgrade()
        await moved_from(site, host)


async def test_a_rebooted_host_restarts_its_task_only_with_a_lease(monkeypatch):
    async with csi_world(plugin="") as site:
        host, alloc_id = await start(site, job())

        async def time_out(*_):
            raise TimeoutError

        with monkeypatch.context() as patch:
            patch.setattr(lease.AllocLease, "_request", time_out)
            await host.crash(power=True)
            host.start()
            await asyncio.sleep(60)
            assert (fence(site, alloc_id), hosts(site)) == ("leased", [])
        await site.until(lambda: host.running == [alloc_id])


async def test_the_setting_is_added_and_removed_without_a_restart():
    async with csi_world(1, plugin="") as site:
        host, alloc_id = await start(site, job(None))
        for lease_s, state in ((30, "leased"), (None, "unfenced")):
            await start(site, job(lease_s))
            assert fence(site, alloc_id) == state
        await host.crash(power=False)
        await asyncio.sleep(60)
        assert (host.running, host.driver.started) == ([alloc_id], ["db"])


@pytest.mark.parametrize("kind", ["service", "batch"])
async def test_work_that_was_fenced_during_an_outage_runs_again(kind):
    async with csi_world(1, plugin="", heartbeat_grace_s=300.0) as site:
        host, _ = await start(site, job(10, kind=kind))
        site.cut_off(host)
        await site.until(lambda: not hosts(site))
        site.world.cluster.network.heal()
        await site.until(lambda: hosts(site), seconds=90)


async def test_a_fenced_sysbatch_task_does_not_count_as_complete(monkeypatch):
    monkeypatch.setattr(lease, "lease_s", lambda _: 10)
    async with csi_world(1, plugin="", heartbeat_grace_s=300.0) as site:
        host, alloc_id = await start(site, job(None, kind="sysbatch"))
        site.cut_off(host)
        await site.until(lambda: not hosts(site))
        site.world.cluster.network.heal()
        await site.until(lambda: site.world.state.alloc(alloc_id).client_status != "running")
        assert site.world.state.alloc(alloc_id).client_status == "failed"


async def test_a_client_without_a_watchdog_is_not_trusted(monkeypatch):
    monkeypatch.setattr(SimWatchdogs, "covers", lambda *_: False)
    async with csi_world(1, plugin="") as site:
        host, alloc_id = await start(site, job(10))
        await host.crash(power=False)
        await asyncio.sleep(60)
        assert fence(site, alloc_id) == "unfenced"


async def test_only_the_allocations_own_node_can_renew_its_lease():
    async with csi_world(plugin="") as site:
        host, alloc_id = await start(site, job())
        other = next(node for node in site.world.state.nodes() if node.id != host.node_id)

        def renew(node_id):
            request = calls.LeaseRequest(
                node_id=node_id,
                secret_id=other.secret_id,
                alloc_id=alloc_id,
                stops_within_s=1.0,
                enforced=True,
            )
            return site.world.call(allocs.RENEW_LEASE, request)

        assert not (await renew(other.id)).granted
        with pytest.raises(PermissionDeniedError):
            await renew(host.node_id)


@pytest.mark.parametrize("plugin", [BLOCK, SHARED])
async def test_a_single_node_volume_needs_the_expiry_and_a_detach(plugin):
    async with csi_world(plugin=plugin) as site:
        await site.create("db", plugin_id=plugin)
        host, alloc_id = await start(site, job(volume=True))
        await host.crash(power=False)
        await lost(site, alloc_id)
        assert "the lease of allocation" in site.waiting()
        if plugin == BLOCK:
            await moved_from(site, host)
        else:
            await site.until(lambda: "volume detach -force" in site.waiting(), seconds=90)
