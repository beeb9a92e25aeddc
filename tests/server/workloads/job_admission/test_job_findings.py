"""The `Warnings` of validate, plan and register, and what they may reveal."""

import pytest

from nomadpy.models import calls
from nomadpy.models.access.acl import JobACL
from nomadpy.rpc.methods import jobs
from tests.support.server.acl_world import Operator, managed
from tests.support.server.server_world import job

SUBMIT = 'namespace "default" { capabilities = ["submit-job", "read-job"] }'


def with_task(**fields):
    new_job = job("web")
    new_job["TaskGroups"][0]["Tasks"][0].update(fields)
    return new_job


def reading(text):
    return with_task(Templates=[{"EmbeddedTmpl": text, "DestPath": "local/out"}])


async def warnings(operator, raw, method=jobs.VALIDATE):
    return (await operator.write(method, calls.JobWrite(job=raw)))["Warnings"]


async def limited(operator, rules):
    await operator.policy("limited", rules)
    return Operator(operator.world, (await operator.token("limited"))["SecretID"])


@pytest.mark.parametrize("method", [jobs.VALIDATE, jobs.PLAN, jobs.REGISTER], ids=lambda m: m.name)
async def test_a_job_that_cannot_work_is_accepted_with_warnings(method):
    raw = with_task(
        Driver="raw_exec",
        Config={"command": "true", "arguments": ["x"]},
        Templates=[{"EmbeddedTmpl": '{{ connect "a" }}', "DestPath": "local/out"}],
    )
    async with managed() as operator:
        assert await warnings(operator, job("web"), method) == ""
        text = await warnings(operator, raw, method)
    assert "task \"task\": config: unknown key 'arguments'" in text
    assert "template \"local/out\": line 1: function 'connect' is not supported" in text


async def test_nodes_are_checked_only_for_callers_who_may_read_them():
    raw = with_task(
        Driver="docker", Config={"image": "i"}, Env={"A": "${meta.no} ${attr.kernel.name}"}
    )
    async with managed() as operator:
        await operator.world.node()
        text = await warnings(operator, raw)
        assert text.startswith("2 warnings")
        assert 'no node has "meta.no"' in text
        assert 'driver "docker" is not enabled' in text
        deployer = await limited(operator, SUBMIT)
        assert await warnings(deployer, raw, jobs.PLAN) == ""
        assert (await warnings(deployer, raw)).endswith("because the token lacks node:read")


async def test_a_variable_that_the_task_may_not_read_is_named_until_a_policy_grants_it():
    raw = reading('{{ if nomadVarExists "shared/db" }}{{ nomadVar "shared/db" }}{{ end }}')
    async with managed() as operator:
        assert 'not permitted to read variable "shared/db"' in await warnings(operator, raw)
        reader = await limited(operator, 'namespace "default" { policy = "read" }')
        assert "shared/db" not in await warnings(reader, raw)
        rules = 'namespace "default" { variables { path "shared/*" { capabilities = ["read"] } } }'
        await operator.policy("db", rules, job_acl=JobACL(namespace="default", job_id="web"))
        assert await warnings(operator, raw) == ""


async def test_a_missing_variable_is_named_only_to_callers_who_may_list_it():
    raw = reading('{{ nomadVar "nomad/jobs/web" }}')
    async with managed() as operator:
        assert 'variable "nomad/jobs/web" does not exist' in await warnings(operator, raw)
        assert await warnings(await limited(operator, SUBMIT), raw, jobs.PLAN) == ""
