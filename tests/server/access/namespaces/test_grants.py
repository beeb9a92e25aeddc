"""What servers accept as a grant, and how a node's hook follows it."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.hooks.base import HookState, SetupError
from nomadpy.agent.node.grants import GrantsHook
from nomadpy.models import calls
from nomadpy.models.access.grant import GRANTS_ATTRIBUTE
from nomadpy.models.access.namespace import Team
from nomadpy.models.cluster.settings import ClusterSettingsChange, SettingsWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import cluster_settings as methods
from nomadpy.rpc.methods import namespaces
from nomadpy.runtime.errors import InvalidRequestError, NoLeaderError
from nomadpy.state.tables.cluster_settings import grants
from tests.support.server.kv_client import KVClient
from tests.support.server.server_world import running


async def write(world, name="dash/path=/srv", namespace="default", method=methods.GRANT):
    await world.call(method, calls.Write(id=name, options=WriteOptions(namespace=namespace)))


async def hook_of(world, caller=None, allows="true"):
    node, reported = await world.node(), SimpleNamespace(attributes={GRANTS_ATTRIBUTE: allows})
    return GrantsHook(caller or world, lambda: (node.id, node.node.secret_id), lambda: reported)


def task(stack="dash", namespace="default", volume="/srv:/x"):
    return Mock(
        task=Mock(driver="docker", config={"volumes": [volume]}),
        alloc=Mock(id="a", namespace=namespace, job=Mock(meta={"nomadpy_stack": stack})),
    )


async def granted(hook, subject):
    return (await hook.prepare(subject, HookState(b"", AsyncMock()))).grants


async def test_vague_grants_and_grants_to_previews_are_rejected():
    accesses = "path=srv path=//srv path=/srv/.. path=/srv/* path=/${x} path=/a:rw device=/srv device=/dev/../a cap= x".split()
    async with running() as world:
        for access in (*accesses, "path=/a\nb", "path=" + "/a" * 300):
            with pytest.raises(InvalidRequestError, match="cannot grant"):
                await write(world, f"dash/{access}")
        for stack in ("", "*", "dash-x-pv0123abcd"):
            with pytest.raises(InvalidRequestError, match="name one stack"):
                await write(world, f"{stack}/privileged")
        change = ClusterSettingsChange(set={"grant.default/dash/privileged": "{}"})
        with pytest.raises(InvalidRequestError, match="not a cluster-wide setting"):
            await world.call(methods.UPDATE, SettingsWrite(change=change))


async def test_a_namespace_loses_its_grants_when_it_is_deleted_or_given_to_a_team():
    async with running() as world:
        for name in ("a", "b", "ab"):
            await KVClient(world).namespace(name)
            await write(world, namespace=name)
        await KVClient(world).namespace("a", team=Team())
        await write(world, "b", method=namespaces.DELETE)
        for name in ("a", "b", "*"):
            with pytest.raises(InvalidRequestError, match="cannot grant in namespace"):
                await write(world, namespace=name)
        assert [grant.namespace for grant in grants(world.state)] == ["ab"]


async def test_only_the_stacks_tasks_get_a_grant():
    async with running() as world:
        await write(world)
        hook = await hook_of(world)
        assert await granted(hook, task()) == ["path=/srv"]
        assert await granted(hook, task(volume="/srv:/x:ro")) == ["path=/srv:ro"]
        for other in (task(""), task("dash-2"), task(namespace="b"), task(volume="/${x}:/x")):
            assert not await granted(hook, other)
        assert not await granted(await hook_of(world, allows="false"), task())


async def test_without_servers_only_a_task_that_had_a_grant_gets_it():
    async with running() as world:
        await write(world)
        caller, subject = SimpleNamespace(call=world.call), task()
        hook = await hook_of(world, caller)
        await granted(hook, subject)
        caller.call = AsyncMock(side_effect=NoLeaderError("no leader"))
        assert await granted(hook, subject)
        with pytest.raises(SetupError, match="no leader"):
            await granted(hook, task())


async def test_a_restored_task_that_ignores_a_revocation_is_killed():
    async with running() as world, asyncio.TaskGroup() as group:
        await write(world)
        hook, subject = await hook_of(world), task()
        watch = group.create_task(hook.run(subject, HookState(b"path=/srv", AsyncMock())))
        await asyncio.sleep(5)
        assert not subject.restart.called
        await write(world, method=methods.REVOKE)
        await asyncio.sleep(35)
        assert [call[0] for call in subject.method_calls] == ["restart", "signal"]
        watch.cancel()
        restart = group.create_task(granted(hook, subject))
        await asyncio.sleep(600)
        assert not restart.done()
        await write(world)
        assert await restart == ["path=/srv"]


async def test_the_number_of_grants_is_limited(monkeypatch):
    monkeypatch.setattr("nomadpy.server.cluster.cluster_settings.grants.MAX_GRANTS", 1)
    async with running() as world:
        await write(world)
        with pytest.raises(InvalidRequestError, match="revoke one first"):
            await write(world, "dash/privileged")
        await write(world, method=methods.REVOKE)
        await write(world, "dash/privileged")
