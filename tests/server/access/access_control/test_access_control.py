"""ACLs on full servers: token resolution on each server, and list filtering."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from nomadpy.acl.missing_permission import EXPIRED, UNKNOWN
from nomadpy.daemon.setup.server_process import ServerProcess
from nomadpy.fsm import commands
from nomadpy.models.access.acl import Policy, Role, RolePolicy, Token
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import EventsRead, JobWrite, Read
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import HostVolumeInfo
from nomadpy.models.nodes.volume_backup import COPY_ATTRIBUTE, VolumeCopy
from nomadpy.rpc.methods import (
    allocs,
    events,
    host_volumes,
    jobs,
    namespaces,
    node_pools,
    nodes,
    search,
)
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from tests.support.server.server_world import World, body, job, running

SECOND = 1_000_000_000
ROOT = "00000000-0000-4000-8000-00000000aaaa"


class Access:
    """Writes tokens and policies as the endpoints would."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.created = 0

    async def propose(self, command: Any) -> None:
        await self.world.leader.server.core.propose(command)

    async def policy(self, name: str, rules: str) -> None:
        await self.propose(commands.ACLPolicyUpsert(policies=[Policy(name=name, rules=rules)]))

    async def token(self, *policies: str, **kwargs: Any) -> str:
        self.created += 1
        secret = f"00000000-0000-4000-8000-{self.created:012d}"
        token = Token(
            accessor_id=f"10000000-0000-4000-8000-{self.created:012d}",
            secret_id=secret,
            policies=list(policies),
            **kwargs,
        )
        await self.propose(commands.ACLTokenUpsert(tokens=[token]))
        return secret

    async def revoke(self, secret: str) -> None:
        token = self.world.state.acl_token_by_secret(secret)
        assert token is not None
        await self.propose(commands.ACLTokenDelete(accessor_ids=[token.accessor_id]))


@asynccontextmanager
async def controlled(servers: int = 1, **changes: Any) -> AsyncIterator[tuple[World, Access]]:
    """Servers with access control, and a management token ROOT."""
    async with running(servers, acl_enabled=True, **changes) as world:
        access = Access(world)
        root = Token(accessor_id="root", secret_id=ROOT, type="management")
        await access.propose(commands.ACLTokenUpsert(tokens=[root]))
        yield world, access


async def ids(world: World, token: str, namespace: str = "default", **kwargs: Any) -> list[str]:
    rows = await world.get(jobs.LIST, token=token, namespace=namespace, **kwargs)
    return [row["ID"] for row in rows]


async def put(world: World, token: str, name: str, namespace: str = "default") -> None:
    options = WriteOptions(token=token, namespace=namespace)
    await world.call(jobs.REGISTER, JobWrite(job=job(name), options=options))


async def test_anonymous_requests_are_denied_unless_a_policy_allows_them() -> None:
    async with controlled() as (world, access):
        for token in ("", "garbage", "a.b.c"):
            with pytest.raises(PermissionDeniedError, match=r"^Permission denied$"):
                await ids(world, token)
        assert await ids(world, ROOT) == []
        await access.policy("anonymous", 'namespace "default" { policy = "read" }')
        assert await ids(world, "") == []
        with pytest.raises(PermissionDeniedError):
            await ids(world, "garbage")
        with pytest.raises(PermissionDeniedError):
            await put(world, "", "web")


async def test_token_uses_the_current_policies_of_its_roles() -> None:
    async with controlled() as (world, access):
        await access.policy("dev", 'namespace "default" { policy = "write" }')
        role = Role(id="r", name="developers", policies=[RolePolicy(name="dev")])
        await access.propose(commands.ACLRoleUpsert(roles=[role]))
        token = await access.token(roles=["r"])
        await put(world, token, "web")
        assert await ids(world, token) == ["web"]
        await access.policy("dev", 'namespace "default" { policy = "deny" }')
        with pytest.raises(PermissionDeniedError):
            await ids(world, token)


async def test_expired_token_is_denied_with_a_reason() -> None:
    async with controlled() as (world, access):
        now_ns = world.leader.server.core.clock.now_ns()
        token = await access.token(type="management", expires_ns=now_ns + 60 * SECOND)
        assert await ids(world, token) == []
        await world.until(
            lambda: world.leader.server.core.clock.now_ns() > now_ns + 61 * SECOND, seconds=90
        )
        for secret, reason in ((token, EXPIRED), ("garbage", UNKNOWN)):
            with pytest.raises(PermissionDeniedError, match=r"^Permission denied$") as caught:
                await ids(world, secret)
            assert caught.value.details == {"reason": reason}


async def test_lists_are_filtered_and_shared_between_equal_permissions() -> None:
    async with controlled() as (world, access):
        await access.propose(commands.NamespaceUpsert(namespaces=[Namespace(name="dev")]))
        for name, namespace in (("a", "default"), ("b", "dev"), ("c", "dev")):
            await put(world, ROOT, name, namespace)
        await access.policy("dev", 'namespace "dev" { policy = "read" }')
        await access.policy("ops", 'namespace "default" { policy = "read" }')
        dev, dev2 = await access.token("dev"), await access.token("dev")
        ops, none = await access.token("ops"), await access.token("missing")
        assert await ids(world, ROOT, "*") == ["a", "b", "c"]
        assert await ids(world, dev, "*") == await ids(world, dev2, "*") == ["b", "c"]
        assert await ids(world, ops, "*") == ["a"]
        assert await ids(world, none, "*") == []
        first = await world.read(jobs.LIST, token=dev, namespace="*")
        assert (await world.read(jobs.LIST, token=dev2, namespace="*")).body is first.body
        page = await world.read(jobs.LIST, token=dev, namespace="*", per_page=1)
        assert page.next_token == "dev.c"
        assert [n["Name"] for n in await world.get(namespaces.LIST, token=dev)] == ["dev"]
        rows = await world.get(search.PREFIX, "", token=dev, namespace="dev")
        assert rows["Matches"]["jobs"] == ["b", "c"]
        assert "nodes" not in rows["Matches"]


async def test_an_allocation_that_is_hidden_looks_like_one_that_does_not_exist() -> None:
    async with controlled() as (world, access):
        await world.node()
        await put(world, ROOT, "web")
        await world.until(lambda: list(world.state.allocs()))
        alloc = next(iter(world.state.allocs()))
        missing = alloc.id[:-4] + ("0000" if alloc.id[-4:] != "0000" else "1111")
        await access.policy("ops", 'namespace "dev" { policy = "read" }')
        ops = await access.token("ops")
        responses = []
        for identity in (alloc.id, missing):
            for namespace in ("default", "dev"):
                try:
                    await world.read(allocs.GET, identity, token=ops, namespace=namespace)
                except (NotFoundError, PermissionDeniedError) as error:
                    responses.append((error.status, error.message, error.details))
        assert responses[:2] == responses[2:]
        assert [status for status, *_ in responses[:2]] == [403, 404]


async def test_node_secret_can_read_jobs_and_nodes() -> None:
    async with controlled() as (world, _):
        node = await world.node()
        secret = node.node.secret_id
        assert await ids(world, secret, "*") == []
        assert len(await world.get(nodes.LIST, token=secret)) == 1
        # An agent looks for the allocation whose disk it takes over.
        await put(world, ROOT, "web")
        await world.until(lambda: list(world.state.allocs()))
        alloc = next(iter(world.state.allocs()))
        assert (await world.get(allocs.GET, alloc.id, token=secret))["ID"] == alloc.id
        with pytest.raises(PermissionDeniedError):
            await put(world, secret, "web")


async def test_a_token_works_on_every_server_as_soon_as_it_was_acknowledged() -> None:
    async with controlled(3) as (world, access):
        await access.policy("ops", 'namespace "default" { policy = "read" }')
        for _ in range(5):
            token = await access.token("ops")
            for server in world.followers:
                assert await ids(world, token, at=server) == []
                assert await ids(world, token, at=server, allow_stale=True) == []
            await access.revoke(token)
            for server in world.followers:
                with pytest.raises(PermissionDeniedError):
                    await ids(world, token, at=server)


@pytest.mark.slow
async def test_a_blocking_query_ends_with_a_rejection_when_its_token_was_revoked() -> None:
    async with controlled(3) as (world, access):
        await access.policy("ops", 'namespace "default" { policy = "read" }')
        token = await access.token("ops")
        await put(world, ROOT, "web")
        index = world.state.table_index("jobs")
        follower: ServerProcess = world.followers[0]
        request = Read(options=QueryOptions(token=token, min_index=index, wait_ns=60 * SECOND))
        waiting = world.cluster.tasks.start(
            follower.server.call(jobs.LIST, request), name="blocking query"
        )
        await world.caught_up()
        await access.revoke(token)
        await put(world, ROOT, "secret")
        with pytest.raises(PermissionDeniedError):
            body(await waiting)


async def test_the_leader_names_servers_whose_setting_differs(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running(acl_enabled=True) as world:
        members = world.leader.server.members
        hello = msgspec.structs.replace(members.me(), id="other", name="s9", rpc="s9:4647")
        members.handle_hello(hello)
        assert "differs" not in caplog.text
        for _ in range(2):
            members.handle_hello(msgspec.structs.replace(hello, access_control=False))
        assert caplog.text.count("acl.enabled on this server differs from the leader's") == 1


async def test_node_routes_name_only_the_volumes_of_visible_namespaces() -> None:
    async with controlled() as (world, access):
        teams, attributes = ("team-a", "team-b"), {}
        await access.propose(
            commands.NamespaceUpsert(namespaces=[Namespace(name=t) for t in teams])
        )
        for number, team in enumerate(teams):
            copy = VolumeCopy(
                id=str(number),
                volume_id="v",
                name="old",
                namespace=team,
                plugin_id="",
                reason="deleted",
                time=1,
            )
            attributes[COPY_ATTRIBUTE.format(number)] = msgspec.json.encode(copy).decode()
        offered = {team: HostVolumeInfo(id=team, name=team) for team in teams}
        node = await world.node(attributes=attributes, host_volumes=offered)
        volumes = [HostVolume(namespace=t, id=t, name=t, node_id=node.id) for t in teams]
        await access.propose(commands.HostVolumeUpsert(volumes=volumes))
        scopes = ('namespace "team-b"', "node", 'node_pool "*"')
        await access.policy("b", "\n".join(f'{scope} {{ policy = "read" }}' for scope in scopes))
        reads = {
            nodes.LIST: "",
            nodes.GET: node.id,
            node_pools.NODES: "all",
            host_volumes.LIST_COPIES: "",
        }
        for token in (ROOT, await access.token("b"), ROOT):
            bodies = [await world.get(method, name, token=token) for method, name in reads.items()]
            request = EventsRead(topics={"Node": ["*"]}, options=QueryOptions(token=token))
            async with world.leader.server.open(events.STREAM, request) as stream:
                bodies.append(await stream.receive() + await stream.receive())
            for text in map(str, bodies):
                assert ("team-a" in text, "team-b" in text) == (token == ROOT, True), text
