"""`acl { restrict_service_lookups = true }` on the servers: the API, and the grants that nodes get."""

import asyncio

import pytest

from nomadpy.fsm import commands
from nomadpy.models import calls
from nomadpy.models.access.acl import JobACL, Policy
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.rpc.methods import service_registrations
from nomadpy.runtime.errors import PermissionDeniedError
from tests.server.access.access_control.test_access_control import ROOT, controlled, put
from tests.server.access.identity.test_workload_access import identity_of
from tests.server.networking.services.test_port_claims import apply
from tests.server.networking.services.test_proxies import table
from tests.support.server.event_readers import reading


async def bind(access, name, rules, **scope):
    policy = Policy(name=name, rules=rules, job_acl=JobACL(namespace="default", **scope))
    await access.propose(commands.ACLPolicyUpsert(policies=[policy]))


async def test_a_task_reads_its_own_namespace_and_those_that_its_policies_grant():
    async with controlled(restrict_service_lookups=True) as (world, access):
        node = await world.node()
        await apply(world, "team", ROOT)
        await put(world, ROOT, "web")
        await put(world, ROOT, "db", "team")
        token = await identity_of(world, node, "web")
        services = {
            alloc.id: [ServiceRegistration(id=alloc.id, service_name="s", address="10.0.0.1")]
            for alloc in node.wanted()
        }
        report = calls.ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services=services
        )
        await world.call(service_registrations.REPORT, report)
        methods = (service_registrations.LIST, service_registrations.GET_SERVICE)

        async def seen(method, namespace):
            rows = await world.get(method, "s", token=token, namespace=namespace)
            return [row["Namespace"] for row in rows]

        for method in methods:
            assert await seen(method, "default") == await seen(method, "*") == ["default"]
            with pytest.raises(PermissionDeniedError):
                await seen(method, "team")
        await bind(access, "team", 'namespace "team" { policy = "read" }', job_id="web")
        for method in methods:
            assert await seen(method, "team") == ["team"]
            assert await seen(method, "*") == ["default", "team"]


@pytest.mark.parametrize(
    ("restricted", "granted", "namespace", "expected"),
    [
        (False, False, "default", ["default"]),
        (False, False, "team", ["team"]),
        (True, False, "default", ["default"]),
        (True, False, "*", ["default"]),
        (True, False, "team", None),
        (True, True, "team", ["team"]),
        (True, True, "*", ["default", "team"]),
    ],
)
async def test_a_task_gets_the_events_of_the_services_that_it_can_list(
    restricted, granted, namespace, expected
):
    async with controlled(restrict_service_lookups=restricted) as (world, access):
        node = await world.node()
        await apply(world, "team", ROOT)
        await put(world, ROOT, "web")
        await put(world, ROOT, "db", "team")
        token = await identity_of(world, node, "web")
        if granted:
            await bind(access, "team", 'namespace "team" { policy = "read" }', job_id="web")
        services = {
            alloc.id: [ServiceRegistration(id=alloc.id, service_name="s", address="10.0.0.1")]
            for alloc in node.wanted()
        }
        report = calls.ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services=services
        )
        await world.call(service_registrations.REPORT, report)

        async def seen(*topics):
            async with reading(
                world.leader, *topics, token=token, namespace=namespace, index=1
            ) as reader:
                return sorted(event["Namespace"] for event in (await reader.frame())["Events"])

        if expected is None:
            with pytest.raises(PermissionDeniedError):
                await seen("Service")
        else:
            assert await seen("Service") == expected
        if namespace == "*" and not granted:
            assert await seen("Service", "Job") == expected
        elif not granted:
            with pytest.raises(PermissionDeniedError):
                await seen("Service", "Job")


async def test_a_tasks_service_events_end_when_its_policy_is_withdrawn():
    async with controlled(restrict_service_lookups=True) as (world, access):
        node = await world.node()
        await apply(world, "team", ROOT)
        await put(world, ROOT, "web")
        token = await identity_of(world, node, "web")
        await bind(access, "team", 'namespace "team" { policy = "read" }', job_id="web")
        async with reading(world.leader, "Service", token=token, namespace="team") as reader:
            assert await reader.line() == {}
            await bind(access, "team", 'namespace "team" { policy = "deny" }', job_id="web")
            with pytest.raises(PermissionDeniedError):
                await reader.line()


async def test_nodes_are_notified_of_changed_grants():
    async with controlled(restrict_service_lookups=True) as (world, access):
        node = await world.node()
        for name in ("team-a", "team-b"):
            await apply(world, name, ROOT)
        first = await table(world, node)
        assert first.lookups == []
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(table(world, node, first.mark))
            await asyncio.sleep(1)
            await bind(access, "all", 'namespace "team-*" { policy = "read" }')
        assert [lookup.readable for lookup in waiting.result().lookups] == [["team-a", "team-b"]]
        await bind(access, "web", 'namespace "team-b" { policy = "deny" }', job_id="web")
        grants = {lookup.job: lookup.readable for lookup in (await table(world, node)).lookups}
        assert grants == {"": ["team-a", "team-b"], "web": ["team-a"]}


async def test_lookups_are_unrestricted_by_default():
    async with controlled() as (world, _):
        assert (await table(world, await world.node())).lookups is None
