"""Claims, placement and expansion of CSI volumes, with real clients and simulated plugins."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.csi import CSIAttachmentSet
from nomadpy.models import calls
from nomadpy.models.csi.attachment import Claim, conflict
from nomadpy.models.csi.volume import CSITopologyRequest, CSIVolumeCapability
from nomadpy.models.nodes.node import CSITopology
from nomadpy.rpc.methods import csi, jobs
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.simulator.csi.scenario import database_job
from nomadpy.simulator.csi.storage import SHARED
from tests.support.server.csi_world import csi_world

MULTI = "multi-node-multi-writer"


@pytest.mark.parametrize(
    ("mode", "writers", "other_node", "same_node"),
    [
        ("single-node-writer", 2, True, True),
        ("single-node-writer", 1, True, False),
        ("single-node-reader-only", 0, True, False),
        ("multi-node-reader-only", 0, False, False),
        ("multi-node-single-writer", 1, False, False),
        ("multi-node-single-writer", 2, True, True),
        (MULTI, 2, False, False),
    ],
)
def test_access_modes_follow_the_specification(mode, writers, other_node, same_node):
    claim, other = (
        Claim(alloc_id=str(n), name="v", access_mode=mode, attachment_mode="", writes=n < writers)
        for n in range(2)
    )
    assert conflict(claim, other, same_node=False) is other_node
    assert conflict(claim, other, same_node=True) is same_node


async def test_a_partitioned_writer_is_detached_first_and_cleans_up_when_it_returns():
    async with csi_world() as w:
        old = await w.database()
        w.cut_off(old)
        new = await w.writer(not_=old)
        assert len(old.tasks()) == 2
        w.world.cluster.network.heal()
        await w.until(lambda: not old.plugins.mounts, seconds=90)
        assert w.writers() == [new]


async def test_a_partitioned_writer_that_cannot_be_detached_keeps_the_volume_until_it_returns():
    async with csi_world(plugin=SHARED) as w:
        old = await w.database(plugin_id=SHARED)
        w.cut_off(old)
        await asyncio.sleep(60)
        assert w.writers() == [old]
        assert f"node {old.name} to reconnect" in w.waiting()
        w.world.cluster.network.heal()
        await w.writer(not_=old)


async def test_a_running_task_keeps_its_mount_when_the_agent_restarts():
    async with csi_world(1) as w:
        host = await w.database()
        before = host.writers()
        await host.upgrade()
        await asyncio.sleep(5)
        assert host.writers() == before
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await w.released()
        assert not host.plugins.mounts


async def test_the_state_rejects_a_second_writer_and_a_delayed_controller_call():
    async with csi_world() as w:
        host = await w.database()
        (row,) = w.world.state.csi_attachments("default", "db")
        second = CSIAttachmentSet(attachment=replace(row, node_id="another"))
        with pytest.raises(ConflictError, match="is in use on node"):
            await w.world.leader.server.core.propose(second)
        late = calls.CSIControllerCall(
            node_id=host.node_id,
            plugin_namespace="default",
            plugin_id="block",
            method="ControllerUnpublishVolume",
            payload={"volume_id": "ext-db", "node_id": host.name},
            step=calls.CSIStep(key=row.key, state="detaching", generation=row.generation - 1),
        )
        with pytest.raises(ConflictError, match="no longer current"):
            await w.world.call(csi.CONTROLLER, late)
        assert w.writers() == [host]


async def test_a_volume_in_use_cannot_be_removed_or_claimed_by_another_node():
    async with csi_world() as w:
        host = await w.database()
        for method, request in (
            (csi.DELETE, calls.CSISecretWrite(id="db")),
            (csi.DEREGISTER, calls.Write(id="db", flags={"force": "true"})),
            (csi.UNPUBLISH, calls.Write(id="db", flags={"node": host.node_id, "force": "true"})),
        ):
            with pytest.raises(ConflictError, match=r"is (in use|using)"):
                await w.world.call(method, request)
        other = w.world.state.node(next(c for c in w.clients if c is not host).node_id)
        claim = calls.CSIClaimRequest(
            node_id=other.id, secret_id=other.secret_id, alloc_id=w.live()[0].id, name="data"
        )
        with pytest.raises(NotFoundError):
            await w.world.call(csi.CLAIM, claim)


async def test_a_job_waits_for_its_volume_and_then_for_the_other_job_that_holds_it():
    async with csi_world() as w:
        await w.world.register(database_job("db"))
        assert "missing CSI Volume db" in await w.placement_failure("db")
        await w.create("db")
        await w.writer()
        await w.world.register(database_job("second", Source="db"))
        assert "CSI volume db is in use by allocation" in await w.placement_failure("second")
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await w.until(lambda: [a.client_status for a in w.live("second")] == ["running"])
        await w.world.register(database_job("third", Source="db", AccessMode=MULTI))
        assert f"does not support {MULTI}" in await w.placement_failure("third")


async def test_per_alloc_volumes_follow_their_topology_up_to_the_node_limit():
    async with csi_world(max_volumes=1) as w:
        for index, host in enumerate(("c1", "c0", "c0")):
            zone = CSITopologyRequest(required=[CSITopology(segments={"host": host})])
            await w.create(f"db[{index}]", requested_topologies=zone)
        job = database_job("db", PerAlloc=True)
        job["TaskGroups"][0]["Count"] = 3
        await w.world.register(job)
        assert [(await w.writer(f"db[{index}]")).name for index in (0, 1)] == ["c1", "c0"]
        failure = await w.placement_failure("db")
        assert "maximum number of volumes" in failure
        assert "not accessible from the node's topology" in failure


async def test_a_shared_volume_stays_staged_until_its_last_user_on_the_node_stops():
    async with csi_world(1) as w:
        shared = CSIVolumeCapability(access_mode=MULTI, attachment_mode="file-system")
        await w.create("db", requested_capabilities=[shared])
        for name in ("one", "two"):
            await w.world.register(database_job(name, Source="db", AccessMode=MULTI))
        await w.until(lambda: len(w.writers()) == 2)
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="one"))
        await w.until(lambda: len(w.world.state.csi_attachments("default", "db")[0].claims) == 1)
        assert len(w.writers()) == 1
        assert not w.calls("NodeUnstageVolume", "ControllerUnpublishVolume")


async def test_a_plugin_that_never_becomes_healthy_is_restarted_and_gets_no_volumes():
    async with csi_world(1) as w:
        await w.create("db")
        w.storage.failing["Probe"] = "FAILED_PRECONDITION"
        (host,) = w.clients
        await w.until(
            lambda: not w.world.state.node(host.node_id).csi_node_plugins["block"].healthy
        )
        await w.world.register(database_job("db"))
        assert "CSI plugin block is unhealthy" in await w.placement_failure("db")
        await host.upgrade()
        await w.until(lambda: host.driver.started.count("block") == 2, seconds=60)
        w.storage.failing.clear()
        await w.writer()


async def test_a_mounted_volume_is_expanded_by_the_controller_and_then_the_node():
    async with csi_world(1) as w:
        await w.database(requested_capacity_min=10)
        assert (await w.create("db", requested_capacity_min=20))["Capacity"] == 20
        await w.until(lambda: not w.waiting())
        assert len(w.calls("ControllerExpandVolume", "NodeExpandVolume")) == 2
        with pytest.raises(InvalidRequestError, match="cannot shrink"):
            await w.create("db", requested_capacity_max=15)


async def test_confirming_that_a_node_is_off_does_not_skip_a_failing_detach_the_first_time():
    async with csi_world(1) as w:
        host = await w.database()
        w.storage.failing["NodeUnpublishVolume"] = "INTERNAL"
        w.storage.failing["ControllerUnpublishVolume"] = "INTERNAL"
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await w.until(lambda: "If the node is powered off" in w.waiting())
        flags = {"node": host.node_id, "force": "true"}
        with pytest.raises(ConflictError, match="with the provider's tools"):
            await w.world.write(csi.UNPUBLISH, "db", flags=flags)
        await w.world.write(csi.UNPUBLISH, "db", flags=flags)
        await w.released()


async def test_an_unhealthy_plugin_reports_its_current_error():
    async with csi_world(1) as w:
        for status in ("UNAVAILABLE", "FAILED_PRECONDITION"):
            w.storage.failing["Probe"] = status
            await w.until(
                lambda status=status: (
                    status
                    in w.world.state.node(w.clients[0].node_id)
                    .csi_node_plugins["block"]
                    .health_description
                )
            )


async def test_a_volume_can_be_deleted_right_after_its_job_is_stopped():
    async with csi_world(1) as w:
        await w.database()
        await w.world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="db"))
        await w.until(lambda: not w.live())
        await w.world.call(csi.DELETE, calls.CSISecretWrite(id="db"))
        assert w.storage.attached == {}
