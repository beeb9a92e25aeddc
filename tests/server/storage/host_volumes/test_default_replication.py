"""A volume has a replica unless it opts out or belongs to its node."""

import pytest

from nomadpy.models.nodes.volume_replica import DEFAULT_REPLICATION_FORMAT, ReplicationPolicy
from nomadpy.state.persistence import persist
from nomadpy.state.tables import operator
from tests.scheduler.placement.test_volumes import volume, world_of
from tests.server.cluster.snapshots.test_restored_tokens import Cluster
from tests.server.storage.host_volumes.test_host_volumes import create, volume_node, volume_request
from tests.support.server.server_world import running

OFF = ReplicationPolicy(enabled=False)


async def test_a_new_volume_is_replicated_unless_it_opts_out():
    async with running() as world, volume_node(world):
        assert (await create(world, volume_request())).is_replicated
        assert not (await create(world, volume_request(name="tmp", replication=OFF))).is_replicated


def test_finalization_replicates_the_existing_volumes_that_could_be_recovered_elsewhere():
    world = world_of("n1", "n2", plugin_id="mkdir")
    world.add_volumes(
        volume("n1", "orders", plugin_id="mkdir"),
        volume("n1", "cache", plugin_id="mkdir", replication=OFF),
        volume("n1", "registered"),
    )
    with world.transaction() as tx:
        operator.raise_log_format(tx, DEFAULT_REPLICATION_FORMAT)
    assert [row.name for row in world.snapshot.host_volumes() if row.is_replicated] == ["orders"]


@pytest.mark.parametrize("log_format", [15, 16])
def test_a_restored_snapshot_from_before_finalization_gets_replicas_too(log_format):
    world = world_of("n1", "n2", plugin_id="mkdir")
    world.add_volumes(volume("n1", "orders", plugin_id="mkdir"))
    cluster = Cluster(log_format=log_format)
    while cluster.store.index < world.snapshot.index:
        cluster.store.advance(cluster.store.index + 1)
    rows = cluster.restore(b"".join(persist.write(world.snapshot))).host_volumes()
    assert [row.name for row in rows if row.is_replicated] == ["orders"] * (log_format == 16)
