"""Quotas on measured host volumes, CSI volumes, external services and host names."""

import asyncio

import msgspec
import pytest

from nomadpy.fsm.commands import HostVolumeUpsert
from nomadpy.models import calls
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.quotas.quota import QuotaStorage
from nomadpy.rpc.methods import catalog, host_volumes, jobs, namespaces, quotas
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.state.tables.host_volumes import check_quota
from tests.server.access.namespaces.test_quotas import limit
from tests.support.server.catalog_world import client, put
from tests.support.server.csi_world import csi_world
from tests.support.server.routed_jobs import routed_job, tagged_job
from tests.support.server.server_world import running

MIB = 1 << 20


async def limit_default(world, **allowed):
    await limit(world, **allowed)
    namespace = Namespace(name="default", quota="small")
    await world.call(namespaces.UPSERT, calls.NamespaceWrite(namespace=namespace))


async def used(world):
    (usage,) = (await world.get(quotas.GET_USAGE, "small"))["Used"].values()
    return usage["RegionLimit"]


@pytest.mark.parametrize(("log_format", "counted_mb"), [(10, 10), (11, 500)])
async def test_a_host_volume_counts_what_it_holds_beyond_its_size(log_format, counted_mb):
    async with running(log_formats=(1, log_format)) as world:
        await limit_default(world, storage=QuotaStorage(host_volumes_mb=600))
        offered = {"data": HostVolumeInfo(name="data", path="/v", id="v")}
        node = await world.node(host_volumes=offered)
        volume = HostVolume(
            namespace="default", id="v", name="data", node_id=node.id, capacity_bytes=10 * MIB
        )
        await world.leader.server.core.propose(HostVolumeUpsert(volumes=[volume]))
        for reported, expected_mb in (
            ("500", counted_mb),
            ("3", 10),
            ("x", 10),
            ("500", counted_mb),
        ):
            await node.register(
                host_volumes=offered, attributes={"unique.host_volume.v.used_mb": reported}
            )
            assert (await used(world))["Storage"]["HostVolumesMB"] == expected_mb
        assert (await world.get(host_volumes.GET, "v"))["UsedBytes"] == 500 * MIB

        def resize(size_mb):
            stored = world.state.host_volume("default", "v")
            larger = msgspec.structs.replace(stored, capacity_bytes=size_mb * MIB)
            check_quota(world.state, larger, present=10 * MIB)

        resize(600)
        with pytest.raises(InvalidRequestError, match="601 needed > 600"):
            resize(601)


async def test_csi_volumes_over_the_quota_are_never_provisioned():
    async with csi_world(1) as w:
        await limit_default(w.world, storage=QuotaStorage(csi_volumes_mb=10))
        with pytest.raises(InvalidRequestError, match="has no size"):
            await w.create("unsized")
        both = (w.create(name, requested_capacity_min=6 * MIB) for name in "ab")
        first, second = await asyncio.gather(*both, return_exceptions=True)
        assert "CSI volumes exhausted (12 needed > 10" in f"{first}{second}"
        name = "a" if isinstance(first, dict) else "b"
        with pytest.raises(InvalidRequestError, match="11 needed"):
            await w.create(name, requested_capacity_min=11 * MIB)
        assert len(w.calls("CreateVolume", "ControllerExpandVolume")) == 1
        for _ in range(2):
            await w.create(name, requested_capacity_min=10 * MIB)
        assert (await used(w.world))["Storage"]["CSIVolumesMB"] == 10


async def test_at_its_limit_an_external_service_can_register_again_but_a_new_one_cannot():
    async with running() as world:
        await client(world)
        await limit_default(world, external_services=1)
        for port in (1, 2):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "db", "Port": port})
        with pytest.raises(InvalidRequestError, match="external services exhausted"):
            await put(world, catalog.REGISTER_SERVICE, {"Name": "cache"})
        assert (await used(world))["ExternalServices"] == 1


async def test_host_names_count_once_across_blocks_tags_and_namespaces():
    async with running(ingress_tags=("fabio",)) as world:
        await limit_default(world, host_names=2)
        await world.register(routed_job(HostNames=["a.example"]))
        await world.register(tagged_job("tagged", "urlprefix-b.example/"))
        await world.register(routed_job("api", HostNames=["a.example"], Paths=["/api"]))
        assert (await used(world))["HostNames"] == 2
        for job in (
            routed_job("third", "team", HostNames=["c.example"]),
            tagged_job("third", "urlprefix-c.example/", namespace="team"),
        ):
            with pytest.raises(ValidationError, match="host names exhausted"):
                await world.register(job, namespace="team")
        await limit_default(world, host_names=-1)
        await world.register(routed_job(HostNames=["a.example"], Sticky=True))
        await world.call(jobs.DEREGISTER, calls.JobDeregister(job_id="tagged"))
        assert (await used(world))["HostNames"] == 1


async def test_concurrent_jobs_cannot_both_take_the_last_host_name():
    async with running() as world:
        await limit_default(world, host_names=1)
        both = (world.register(routed_job(name, HostNames=[f"{name}.example"])) for name in "ab")
        results = await asyncio.gather(*both, return_exceptions=True)
        assert sum(isinstance(result, ValidationError) for result in results) == 1
