"""Public bug reports about CSI in Nomad and Kubernetes, replayed against real clients with simulated plugins."""

import asyncio

import pytest

from nomadpy.models import calls
from nomadpy.rpc.methods import METHODS, csi, jobs, nodes
from nomadpy.runtime.errors import ConflictError
from nomadpy.simulator.csi.scenario import database_job
from nomadpy.simulator.csi.storage import BLOCK, SHARED
from tests.support.server.csi_world import csi_world

ATTACH, DETACH = "ControllerPublishVolume", "ControllerUnpublishVolume"


async def stop(w, job_id="db", **kwargs):
    await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id=job_id, **kwargs))


async def test_a_volume_follows_its_job_from_a_terminated_node():
    """https://github.com/hashicorp/nomad/issues/13416 and https://github.com/kubernetes/kubernetes/issues/62061"""
    async with csi_world() as w:
        old = await w.database()
        await old.crash(power=True)
        new = await w.writer(not_=old)
        assert w.calls(ATTACH, DETACH)[1:] == [(new.name, DETACH), (new.name, ATTACH)]


async def test_a_claim_is_released_after_its_node_and_allocation_were_purged():
    """https://github.com/hashicorp/nomad/issues/10052"""
    async with csi_world() as w:
        old = await w.database()
        w.storage.failing[DETACH] = "INTERNAL"
        await old.crash(power=True)
        await stop(w, purge=True)
        await w.world.write(nodes.PURGE, old.node_id)
        await w.world.write(METHODS["System.GarbageCollect"])
        await w.until(lambda: not w.world.state.allocs_by_job("default", "db"))
        await w.until(lambda: "ControllerUnpublishVolume failed" in w.waiting())
        w.storage.failing.clear()
        await w.released()
        assert w.storage.attached["ext-db"] == set()


async def test_detach_works_for_a_node_that_is_down_once_an_operator_confirms_it():
    """https://github.com/hashicorp/nomad/issues/12346"""
    async with csi_world(plugin=SHARED) as w:
        old = await w.database(plugin_id=SHARED)
        await old.crash(power=True)
        await w.until(lambda: "the plugin cannot detach volumes" in w.waiting())
        await w.until(lambda: "which is not responding" in w.waiting())
        assert f"nomadpy volume detach -force db {old.node_id[:8]}" in w.waiting()
        with pytest.raises(ConflictError, match="may still be writing"):
            await w.world.write(csi.UNPUBLISH, "db", flags={"node": old.node_id})
        assert not w.writers()
        await w.world.write(csi.UNPUBLISH, "db", flags={"node": old.node_id, "force": "true"})
        await w.writer(not_=old)


async def test_a_failed_attach_leaves_no_claim_behind():
    """https://github.com/hashicorp/nomad/issues/15415"""
    async with csi_world(1) as w:
        w.storage.failing[ATTACH] = "INTERNAL"
        await w.create("db")
        await w.world.register(database_job("db"))
        await w.until(lambda: "ControllerPublishVolume failed: INTERNAL" in w.waiting())
        await stop(w)
        await w.released()
        w.storage.failing.clear()
        await w.world.register(database_job("db", 1))
        await w.writer()


async def test_an_attach_that_timed_out_but_happened_is_undone():
    """https://github.com/kubernetes-csi/external-attacher/issues/179"""
    async with csi_world(1) as w:
        w.storage.failing[ATTACH] = "DEADLINE_EXCEEDED"
        w.storage.effective.add(ATTACH)
        await w.create("db")
        await w.world.register(database_job("db"))
        await w.until(lambda: w.storage.attached["ext-db"])
        await stop(w)
        await w.released()
        assert w.storage.attached["ext-db"] == set()


async def test_volumes_work_after_the_whole_cluster_reboots():
    """https://github.com/hashicorp/nomad/issues/10927"""
    async with csi_world() as w:
        await w.database()
        (server,) = w.world.servers
        for host in (server, *w.clients):
            await host.crash(power=True)
        await server.start()
        for client in w.clients:
            client.start()
        await w.writer()
        await w.until(lambda: len(w.world.state.csi_attachments("default", "db")) == 1)


@pytest.mark.parametrize("deadline_s", [3600, -1])
async def test_a_drain_stops_the_plugin_after_its_volumes_are_detached(deadline_s):
    """https://github.com/hashicorp/nomad/issues/8080, https://github.com/hashicorp/nomad/issues/8232 and
    https://github.com/hashicorp/nomad/issues/11614
    """
    async with csi_world() as w:
        old = await w.database()
        w.storage.failing["NodeUnpublishVolume"] = "INTERNAL"
        await w.drain(old, deadline_s)
        await w.until(lambda: "NodeUnpublishVolume failed" in w.waiting())
        await asyncio.sleep(5)
        assert [task.task for task in old.tasks()] == [BLOCK]
        w.storage.failing.clear()
        await w.writer(not_=old)
        await w.until(lambda: not w.world.state.node(old.node_id).drain_strategy)
        assert (old.tasks(), old.plugins.mounts) == ([], {})


@pytest.mark.slow
async def test_a_healthy_node_that_cannot_unmount_is_never_detached_by_a_timeout():
    """https://github.com/kubernetes/kubernetes/issues/106710 and https://github.com/kubernetes/kubernetes/issues/106902"""
    async with csi_world(1) as w:
        await w.database()
        w.storage.failing["NodeUnstageVolume"] = "INTERNAL"
        await stop(w)
        await asyncio.sleep(6.5 * 60)
        assert not w.calls(DETACH)
        assert "NodeUnstageVolume failed" in w.waiting()
        w.storage.failing.clear()
        await w.released()


async def test_volumes_with_one_id_in_two_namespaces_are_staged_separately():
    """https://github.com/hashicorp/nomad/issues/18741"""
    async with csi_world(1) as w:
        host = await w.database()
        await w.namespace("other")
        await w.create("db", name="other-db", namespace="other")
        await w.world.register(database_job("db"), namespace="other")
        await w.writer("other-db")
        staged = sorted(v for path, v in host.plugins.mounts.items() if "/staging/" in path)
        assert staged == ["ext-db", "ext-other-db"]


async def test_a_canary_on_a_single_writer_volume_waits_and_names_the_holder():
    """https://github.com/hashicorp/nomad/issues/13380 and https://github.com/hashicorp/nomad/issues/27324"""
    async with csi_world() as w:
        await w.database()
        (holder,) = w.live()
        await w.until(lambda: w.live()[0].client_status == "running")
        canary = database_job("db", 1)
        canary["TaskGroups"][0]["Update"] = {"Canary": 1, "MaxParallel": 1}
        await w.world.register(canary)

        def events():
            states = [s for a in w.live() for s in (a.task_states or {}).values()]
            return " ".join(e.display_message for s in states for e in s.events)

        await w.until(lambda: f'Volume "db" is waiting for allocation {holder.id[:8]}' in events())
        assert holder.id[:8] in w.waiting()
        assert len(w.writers()) == 1
