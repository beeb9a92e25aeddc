"""The leader gets evidence from every node. On a default cluster, each is connected only to the server in its own process."""

import msgspec

from nomadpy.models.envelope import Answer
from nomadpy.models.stacks.calls import UrlStatuses
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import client, releases
from nomadpy.server.applications.releases.node_queries import NodeQueries
from nomadpy.server.scaling.metric_sources.allocation_usage import usage_of
from tests.support.server.server_world import job, running


async def test_the_leader_reaches_a_node_that_is_connected_only_to_a_follower():
    def answering(reply):
        async def handler(*_):
            return reply

        return handler

    gate = {"Check": "port 80", "Status": "success"}
    dispatcher = Dispatcher()
    dispatcher.register(
        client.ALLOC_CHECKS, answering(Answer(body=msgspec.json.encode({"c": gate})))
    )
    dispatcher.register(client.ALLOC_STATS, answering(Answer(body=b'{"Timestamp": 7}')))
    dispatcher.register(releases.PROBE, answering(UrlStatuses(statuses={"http://a/": [500]})))
    async with running(3) as world:
        node = await world.node()
        await world.register(job("web"))
        (alloc,) = await world.until(node.allocs)
        await node.report(alloc)
        await world.caught_up()
        leader = world.leader.server
        follower = next(server for server in world.servers if server.process is not world.leader)
        async with node.attached(dispatcher, follower.address):
            queries = NodeQueries(leader)
            assert await queries.ports(world.state.job("default", "web")) == {"port 80": True}
            assert await queries.statuses(["http://a/"]) == {"http://a/": [500]}
            assert (await usage_of(leader.router, alloc)).timestamp == 7
