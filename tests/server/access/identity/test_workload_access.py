"""What a task may do with its own identity: read its job's variables, and what policies give its job."""

import pytest

from nomadpy.fsm import commands
from nomadpy.models.access.acl import JobACL, Policy
from nomadpy.models.calls import SignIdentitiesRequest, VariableApply
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import acl, allocs, service_registrations, variables
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from tests.server.access.access_control.test_access_control import ROOT, controlled, ids, put
from tests.support.server.server_world import FakeNode, World


async def identity_of(world: World, node: FakeNode, job_id: str) -> str:
    """The signed identity of the job's task."""
    await world.settled()
    (alloc,) = (alloc for alloc in node.wanted() if alloc.job_id == job_id)
    reply = await world.call(
        allocs.SIGN_IDENTITIES,
        SignIdentitiesRequest(
            node_id=node.id, secret_id=node.node.secret_id, alloc_id=alloc.id, task="task"
        ),
    )
    identity = next(identity for identity in reply.identities if identity.name == "default")
    return str(identity.jwt)


async def store(world: World, token: str, path: str) -> None:
    options = WriteOptions(token=token)
    write = VariableApply(path=path, op="set", items={"key": path}, options=options)
    await world.call(variables.APPLY, write)


async def test_a_task_reads_the_variables_of_its_job_and_nothing_else() -> None:
    async with controlled(3) as (world, _):
        node = await world.node()
        for name in ("web", "web-x"):
            await put(world, ROOT, name)
        own = ["nomad/jobs", "nomad/jobs/web", "nomad/jobs/web/group", "nomad/jobs/web/group/task"]
        others = ["nomad/jobs/web-x", "nomad/jobs/web/group/other", "nomad/jobs/web/grou", "web"]
        for path in own + others:
            await store(world, ROOT, path)
        token = await identity_of(world, node, "web")
        for server in (world.leader, *world.followers):
            listed = await world.get(variables.LIST, token=token, at=server)
            assert [row["Path"] for row in listed] == own
        for path in own:
            assert (await world.get(variables.GET, path, token=token))["Items"] == {"key": path}
            with pytest.raises(PermissionDeniedError):
                await store(world, token, path)
        for path in [*others, "missing"]:
            with pytest.raises(PermissionDeniedError):
                await world.get(variables.GET, path, token=token)
        with pytest.raises(PermissionDeniedError):
            await ids(world, token)
        with pytest.raises(PermissionDeniedError):
            await ids(world, token[:-4] + "AAAA")


async def test_a_task_looks_up_services_though_it_may_not_read_jobs() -> None:
    async with controlled() as (world, _):
        node = await world.node()
        await put(world, ROOT, "web")
        token = await identity_of(world, node, "web")
        for method in (service_registrations.LIST, service_registrations.GET_SERVICE):
            assert await world.get(method, "db", token=token) == []
            with pytest.raises(PermissionDeniedError):
                await world.get(method, "db")


async def test_policies_bound_to_a_job_are_those_of_its_tasks_until_they_end() -> None:
    async with controlled() as (world, access):
        node = await world.node()
        for name in ("web", "db"):
            await put(world, ROOT, name)
        web, db = await identity_of(world, node, "web"), await identity_of(world, node, "db")
        rules = 'namespace "default" { policy = "read" }'
        for bound in (
            JobACL(namespace="default", job_id="web", group="other"),
            JobACL(namespace="dev", job_id="web"),
        ):
            policy = Policy(name="bound", rules=rules, job_acl=bound)
            await access.propose(commands.ACLPolicyUpsert(policies=[policy]))
            with pytest.raises(PermissionDeniedError):
                await ids(world, web)
        bound = JobACL(namespace="default", job_id="web", group="group", task="task")
        policy = Policy(name="bound", rules=rules, job_acl=bound)
        await access.propose(commands.ACLPolicyUpsert(policies=[policy]))
        assert await ids(world, web) == ["db", "web"]
        with pytest.raises(PermissionDeniedError):
            await ids(world, db)
        namespace_policy = Policy(name="all", rules=rules, job_acl=JobACL(namespace="default"))
        await access.propose(commands.ACLPolicyUpsert(policies=[namespace_policy]))
        assert await ids(world, db) == ["db", "web"]
        for token, names in ((web, ["all", "bound"]), (db, ["all"])):
            listed = await world.get(acl.LIST_POLICIES, token=token)
            assert [row["Name"] for row in listed] == names
            with pytest.raises(NotFoundError, match="ACL token not found"):
                await world.get(acl.SELF, token=token)
        await node.report(*node.wanted(), status="complete")
        with pytest.raises(PermissionDeniedError):
            await ids(world, web)


async def test_missing_variable_of_the_tasks_own_job_is_not_found() -> None:
    async with controlled() as (world, _):
        node = await world.node()
        await put(world, ROOT, "web")
        token = await identity_of(world, node, "web")
        with pytest.raises(NotFoundError, match="variable not found"):
            await world.get(variables.GET, "nomad/jobs/web", token=token)
