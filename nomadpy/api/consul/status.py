"""/v1/status/*: the Raft leader and peers. As in Consul, these need no token."""

import msgspec

from nomadpy.api.consul.call import Call, ConsulRoute
from nomadpy.api.messages import Reply
from nomadpy.rpc.methods import status
from nomadpy.runtime.errors import NoLeaderError


async def leader(call: Call) -> Reply:
    """GET /v1/status/leader: the leader's RPC address, or "" during an election."""
    try:
        return await call.reply(msgspec.Raw((await call.read(status.LEADER)).body))
    except NoLeaderError:
        return await call.reply("")


async def peers(call: Call) -> Reply:
    """GET /v1/status/peers: the voters' RPC addresses."""
    return await call.reply(msgspec.Raw((await call.read(status.PEERS)).body))


ROUTES = (
    ConsulRoute("GET", "/v1/status/leader", leader, ""),
    ConsulRoute("GET", "/v1/status/peers", peers, ""),
)
