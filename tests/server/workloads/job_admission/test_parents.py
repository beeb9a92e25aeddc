"""A submitted `ParentID` does not grant another job's identity. Nomad 1.11.3 ignores the field."""

import pytest
from msgspec.structs import replace

from nomadpy.fsm import commands
from nomadpy.models.calls import JobRevert, JobWrite
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import jobs, variables
from nomadpy.runtime.errors import PermissionDeniedError
from tests.server.access.access_control.test_access_control import ROOT, controlled, put
from tests.server.access.identity.test_workload_access import identity_of, store
from tests.server.workloads.jobs.test_job_children import dispatch, parameterized
from tests.support.server.server_world import body, job, running


async def submit(world, spec, token=""):
    request = JobWrite(job=spec, options=WriteOptions(token=token))
    return body(await world.call(jobs.REGISTER, request))["Warnings"]


async def allow_anonymous(access, capabilities):
    await access.policy("anonymous", f'namespace "default" {{ capabilities = [{capabilities}] }}')


@pytest.mark.parametrize(("name", "token"), [("copy", ROOT), ("web/dispatch-1", "")])
async def test_a_submitted_parent_does_not_grant_its_variables(name, token):
    async with controlled() as (world, access):
        node = await world.node()
        await allow_anonymous(access, '"submit-job"')
        await put(world, ROOT, "web")
        await store(world, ROOT, "nomad/jobs/web")
        warnings = await submit(world, job(name, ParentID="web"), token)
        identity = await identity_of(world, node, name)
        with pytest.raises(PermissionDeniedError):
            await world.get(variables.GET, "nomad/jobs/web", token=identity)
        assert 'ParentID "web" has no effect' in warnings


async def test_alloc_exec_allows_a_one_off_child_of_an_existing_job():
    async with controlled() as (world, access):
        await allow_anonymous(access, '"submit-job", "alloc-exec"')
        await put(world, ROOT, "web")
        for parent, expected in (("web", "web"), ("missing", "")):
            await submit(world, job(f"{parent}/run-1", ParentID=parent))
            assert world.state.job("default", f"{parent}/run-1").parent_id == expected


async def test_a_dispatched_job_keeps_its_parent_when_it_is_registered_again():
    async with controlled() as (world, access):
        await allow_anonymous(access, '"submit-job", "dispatch-job", "read-job"')
        await submit(world, parameterized())
        name = (await dispatch(world))["DispatchedJobID"]
        spec = parameterized() | {"ID": name, "Dispatched": True}
        for parent in ("etl", "", "other"):
            warnings = await submit(world, spec | {"ParentID": parent})
            assert ("ParentID" in warnings) == (parent == "other")
            assert world.state.job("default", name).parent_id == "etl"


async def test_a_parent_that_an_earlier_release_stored_survives_no_update_or_revert():
    async with running() as world:
        await world.register(job("copy"))
        stored = replace(world.state.job("default", "copy"), parent_id="web")
        await world.leader.server.core.propose(commands.JobRegister(job=stored))
        assert world.state.job_version("default", "copy", 1).parent_id == "web"
        await submit(world, job("copy", ParentID="web"))
        assert world.state.job("default", "copy").parent_id == ""
        await world.call(jobs.REVERT, JobRevert(job_id="copy", version=1))
        assert world.state.job("default", "copy").parent_id == ""
