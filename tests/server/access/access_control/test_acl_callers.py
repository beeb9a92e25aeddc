"""Visibility of policies, tokens and roles."""

import pytest

from nomadpy.models.access.acl_requests import (
    ACLTokenRoleLink,
    BootstrapWrite,
    OneTimeTokenExchange,
    OneTimeTokenExchangeRequest,
)
from nomadpy.rpc.methods import acl
from nomadpy.runtime.errors import PermissionDeniedError
from tests.support.server.acl_world import READ, UUID, Operator, managed
from tests.support.server.server_world import running


async def test_a_reader_sees_its_own_token_policies_and_roles_and_writes_nothing() -> None:
    async with managed() as operator:
        for name in ("readers", "direct", "others"):
            await operator.policy(name)
        own_role = await operator.role("team", "readers")
        await operator.role("others", "others")
        token = await operator.token("direct", roles=[ACLTokenRoleLink(name="team")])
        reader = Operator(operator.world, token["SecretID"])
        assert [row["Name"] for row in await reader.get(acl.LIST_POLICIES)] == ["direct", "readers"]
        assert await reader.get(acl.LIST_ROLES) == [own_role]
        assert await reader.get(acl.GET_ROLE, own_role["ID"]) == own_role
        assert await reader.get(acl.GET_ROLE_BY_NAME, "team") == own_role
        assert (await reader.get(acl.GET_POLICY, "readers"))["Name"] == "readers"
        assert await reader.get(acl.SELF) == token
        assert await reader.get(acl.GET_TOKEN, token["AccessorID"]) == token
        for method, name in (
            (acl.LIST_TOKENS, ""),
            (acl.GET_TOKEN, (await operator.get(acl.SELF))["AccessorID"]),
            (acl.GET_TOKEN, UUID),
            (acl.GET_POLICY, "others"),
            (acl.GET_POLICY, "none"),
            (acl.GET_ROLE_BY_NAME, "others"),
            (acl.GET_ROLE, UUID),
        ):
            with pytest.raises(PermissionDeniedError):
                await reader.get(method, name)
        for write in (reader.policy("mine"), reader.token("others"), reader.role("x", "others")):
            with pytest.raises(PermissionDeniedError):
                await write
        for method in (acl.DELETE_POLICY, acl.DELETE_TOKEN, acl.DELETE_ROLE):
            with pytest.raises(PermissionDeniedError):
                await reader.write_by_id(method, token["AccessorID"])
        # Visibility depends on the token, even with identical policies.
        await operator.token("others", accessor_id=token["AccessorID"])
        assert [row["Name"] for row in await reader.get(acl.LIST_POLICIES)] == ["others"]


async def test_callers_without_a_token_see_the_anonymous_one() -> None:
    async with managed() as operator:
        anonymous = Operator(operator.world)
        token = await anonymous.get(acl.SELF)
        assert (token["AccessorID"], token["Policies"]) == ("anonymous", ["anonymous"])
        assert (token["SecretID"], token["CreateTime"]) == ("", "0001-01-01T00:00:00Z")
        assert await anonymous.get(acl.LIST_POLICIES) == []
        await operator.policy("anonymous")
        await operator.policy("others")
        assert [row["Name"] for row in await anonymous.get(acl.LIST_POLICIES)] == ["anonymous"]
        assert (await anonymous.get(acl.GET_POLICY, "anonymous"))["Rules"] == READ
        with pytest.raises(PermissionDeniedError):
            await anonymous.write_by_id(acl.UPSERT_ONE_TIME_TOKEN)


async def test_one_time_token_is_exchanged_once_for_its_creators_token() -> None:
    async with managed() as operator:
        token = await operator.token("a")
        reader, anonymous = Operator(operator.world, token["SecretID"]), Operator(operator.world)
        new_token = (await reader.write_by_id(acl.UPSERT_ONE_TIME_TOKEN))["OneTimeToken"]
        assert new_token["AccessorID"] == token["AccessorID"]

        def exchange(secret: str) -> OneTimeTokenExchange:
            return OneTimeTokenExchange(
                request=OneTimeTokenExchangeRequest(one_time_secret_id=secret)
            )

        exchange_request = exchange(new_token["OneTimeSecretID"])
        assert (await anonymous.write(acl.EXCHANGE_ONE_TIME_TOKEN, exchange_request))[
            "Token"
        ] == token
        for request in (exchange_request, exchange(""), exchange(token["SecretID"])):
            with pytest.raises(PermissionDeniedError):
                await anonymous.write(acl.EXCHANGE_ONE_TIME_TOKEN, request)


async def test_token_creation_and_revocation_apply_on_all_servers_immediately() -> None:
    async with running(3, acl_enabled=True) as world:
        follower, other_follower = world.followers
        first = await Operator(world, at=follower).write(acl.BOOTSTRAP, BootstrapWrite())
        operator = Operator(world, first["SecretID"], at=other_follower)
        for _ in range(5):
            token = await operator.token("a")
            reader = Operator(world, token["SecretID"], at=follower)
            assert await reader.get(acl.SELF) == token
            await operator.write_by_id(acl.DELETE_TOKEN, token["AccessorID"])
            with pytest.raises(PermissionDeniedError):
                await reader.get(acl.SELF)
