"""Plugins that run without a controller, and plugins that are slow."""

import pytest

from nomadpy.models import calls
from nomadpy.models.csi.plugin import PluginRef, healthy_controllers
from nomadpy.models.csi.volume import CSIVolume
from nomadpy.rpc.methods import csi, jobs
from nomadpy.runtime.errors import DefiniteError, IndefiniteError
from nomadpy.simulator.csi.scenario import WRITER, database_job
from nomadpy.simulator.csi.storage import BLOCK, SHARED
from tests.support.server.csi_world import csi_world, plugin_job_of_type


async def test_a_node_plugin_that_advertises_a_controller_works_without_one():
    async with csi_world(plugin="") as w:
        await w.plugin(SHARED, "node")
        first = await w.database(plugin_id=SHARED, method=csi.REGISTER, external_id="ext-db")
        await w.drain(first)
        await w.writer(not_=first)
        volume = await w.create("files", plugin_id=SHARED, method=csi.REGISTER)
        assert (volume["ExternalID"], volume["Schedulable"]) == ("files", True)
        with pytest.raises(DefiniteError, match=r"has no controller: .*volume register"):
            await w.create("new", plugin_id=SHARED)


async def test_volumes_wait_for_a_declared_controller_until_its_job_is_purged():
    async with csi_world(1, plugin="") as w:
        await w.plugin(SHARED, "node")
        await w.create("db", plugin_id=SHARED, method=csi.REGISTER, external_id="ext-db")
        unplaceable = {"ID": "controller", "Datacenters": ["elsewhere"]}
        await w.world.register(plugin_job_of_type(SHARED, "controller") | unplaceable)
        await w.world.register(database_job("db"))
        assert "no healthy controller" in await w.placement_failure("db")
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="controller", purge=True))
        await w.writer()


async def test_a_disk_waits_while_its_controller_job_is_being_replaced():
    controller = plugin_job_of_type(BLOCK, "controller") | {"ID": "controller"}
    async with csi_world(1, plugin="") as w:
        await w.plugin(BLOCK, "node")
        await w.world.register(controller)
        await w.until(lambda: healthy_controllers(w.world.state, PluginRef("default", BLOCK)))
        await w.create("db")
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="controller", purge=True))
        await w.until(lambda: not w.world.state.csi_controller_nodes())
        await w.world.register(database_job("db"))
        assert "no healthy controller" in await w.placement_failure("db")
        await w.world.register(controller)
        await w.writer()


async def test_a_node_that_is_lost_during_a_slow_unmount_does_not_delay_the_move():
    async with csi_world() as w:
        first = await w.database()
        w.storage.delays_s["NodeUnpublishVolume"] = 118
        await w.drain(first)
        await w.until(lambda: "to unmount" in w.waiting(), seconds=150)
        w.cut_off(first)
        await w.writer(not_=first)


@pytest.mark.slow
@pytest.mark.parametrize("servers", [1, pytest.param(2, marks=pytest.mark.long)])
async def test_every_call_may_take_two_minutes_even_through_a_follower(servers):
    slow = """CreateVolume ControllerPublishVolume NodeStageVolume NodePublishVolume
        NodeUnpublishVolume NodeUnstageVolume ControllerUnpublishVolume""".split()
    volume = CSIVolume(id="db", plugin_id=BLOCK, requested_capabilities=[WRITER])
    request = calls.CSIVolumeWrite(payload=[volume])
    async with csi_world(1, servers=servers) as w:
        entry = next(iter(w.world.followers), w.world.leader)
        w.storage.delays_s["CreateVolume"] = 121
        with pytest.raises(IndefiniteError, match="CreateVolume failed: DEADLINE_EXCEEDED"):
            await w.world.call(csi.CREATE, request, at=entry, timeout_s=None)
        w.storage.calls.clear()
        w.storage.delays_s = dict.fromkeys(slow, 118)
        await w.world.call(csi.CREATE, request, at=entry, timeout_s=None)
        await w.world.register(database_job("db"))
        await w.until(w.writers, seconds=400)
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await w.until(lambda: not w.world.state.csi_attachments("default", "db"), seconds=400)
        assert [name for _, name in w.calls(*slow)] == slow
