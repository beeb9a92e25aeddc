"""Responses that Nomad's Go API client relies on, as Nomad 1.11.3 gives them."""

import pytest
from msgspec.structs import replace

from nomadpy.models.calls import Write
from nomadpy.rpc.methods import allocs, keyring, nodes, operator
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from tests.server.organizations.login.test_oidc_logins import CONFIG, SSO, provider
from tests.support.server.server_world import job, running


async def test_deleting_a_root_key_returns_the_index_of_the_write():
    async with running() as world:
        (first,) = await world.until(lambda: list(world.state.root_keys()), "a root key")
        await world.write(keyring.ROTATE)
        response = await world.call(keyring.DELETE, Write(id=first.key_id, flags={"force": "true"}))
        assert response.index == world.state.table_index("root_keys") > 0


async def test_non_uuid_node_id_has_no_allocations():
    async with running() as world:
        assert await world.get(nodes.ALLOCATIONS, "nope") == []


async def test_unknown_peer_error_matches_nomad():
    async with running() as world:
        with pytest.raises(NotFoundError, match='id "nope" was not found in the Raft config'):
            await world.call(operator.REMOVE_PEER, Write(id="nope"))


async def test_an_oidc_method_without_redirect_uris_is_stored_and_allows_no_login():
    method = replace(SSO, config=replace(CONFIG, allowed_redirect_uris=None))
    async with provider(method) as (_, _, log_in):
        with pytest.raises(InvalidRequestError, match="is not in AllowedRedirectURIs"):
            await log_in()


@pytest.mark.parametrize("reschedule", [False, True])
async def test_a_stopped_allocation_is_replaced_and_records_the_reschedule_flag(reschedule):
    async with running() as world:
        node = await world.node()
        await world.register(job("web"))
        await world.settled()
        first, *others = node.wanted()
        await world.write(allocs.STOP, first.id, flags={"reschedule": str(reschedule).lower()})
        await world.settled()
        stopped = world.state.alloc(first.id)
        assert stopped.desired_transition.reschedule is reschedule
        assert stopped.desired_status == "stop"
        assert len(node.wanted()) == len(others) + 1
