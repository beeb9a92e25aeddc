"""A restarted server has only its last snapshot until it has replayed its log."""

import asyncio

import pytest

from nomadpy.models.calls import NetworkChangesRequest, ProxyTableRequest
from nomadpy.models.calls.network_policy import EndpointsRequest
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.network.certificates import BundlesRequest
from nomadpy.raft import core
from nomadpy.rpc.methods import catalog, jobs, network_policy, overlay, proxies, web_certificates
from nomadpy.runtime.errors import NoLeaderError
from tests.support.server.server_world import job, running


@pytest.mark.parametrize(
    ("method", "request_type"),
    [
        (proxies.TABLE, ProxyTableRequest),
        (proxies.NAMES, ProxyTableRequest),
        (proxies.CONSUL_NAMES, ProxyTableRequest),
        (web_certificates.BUNDLES, BundlesRequest),
        (catalog.NODE_PROBES, ProxyTableRequest),
        (network_policy.ENDPOINTS, EndpointsRequest),
        (overlay.CHANGES, NetworkChangesRequest),
    ],
)
async def test_nodes_get_no_table_until_the_server_has_caught_up_once(method, request_type):
    async with running(3) as world:
        node = await world.node()
        for number in range(world.cluster.snapshot_entries):
            await node.register(meta={"change": str(number)})
        request = request_type(
            node_id=node.id, secret_id=node.node.secret_id, options=QueryOptions(allow_stale=True)
        )
        for server in world.servers:
            await server.crash(power=False)
        first, second, _ = world.servers
        await first.start()
        assert first.process.server.core.snapshot().node(node.id)
        with pytest.raises(NoLeaderError):
            await world.call(method, request, at=first.process)

        await second.start()
        await world.has_leader()
        await world.call(method, request, at=first.process)
        await second.crash(power=False)
        await asyncio.sleep(10)
        assert isinstance(await world.call(method, request, at=first.process), method.reply)


async def test_a_stale_read_waits_for_the_replay(monkeypatch):
    async with running() as world:
        for number in range(5):
            await world.register(job(f"web-{number}"))
        (server,) = world.servers
        await server.crash(power=False)
        monkeypatch.setattr(core, "_MAX_APPLIED_PER_ROUND", 1)
        await server.start()
        raft = server.process.raft
        await raft.wait_applied(raft.applied_index + 1, timeout_s=30)
        assert raft.is_replaying
        assert len(await world.get(jobs.LIST, at=server.process, allow_stale=True)) == 5
        assert not raft.is_replaying
