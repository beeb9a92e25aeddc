"""Job policies: the language, enforcement levels, and every submission path."""

import asyncio
import sys
from types import SimpleNamespace
from unittest import mock

import msgspec
import pytest

from nomadpy.models import calls
from nomadpy.models.access.job_policy import ADVISORY, HARD, SOFT, SentinelPolicy
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.methods import job_policies, jobs
from nomadpy.runtime.errors import (
    DefiniteError,
    InvalidRequestError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.server.organizations.job_policies import enforcement
from nomadpy.server.organizations.job_policies.enforcement import Enforcement
from nomadpy.server.organizations.job_policies.evaluate import evaluate
from nomadpy.server.organizations.job_policies.messages import Question, Variables
from tests.support.server.acl_world import Operator, managed
from tests.support.server.framework_world import subscribed
from tests.support.server.run_world import submit, work
from tests.support.server.server_world import job, running

AT_MOST_TWO = "job.TaskGroups.all(g, g.Count <= 2)"
VARIABLES = msgspec.msgpack.encode(
    Variables(job=Job(id="web", meta={"key": "hunter2(", "word": "hunter2"}))
)


async def slow_evaluate(question):
    await asyncio.sleep(1)
    return evaluate(question)


async def apply(operator, source, level=HARD, name="small", **kwargs):
    for process in (operator.world.leader, *operator.world.followers):
        process.server.enforcement.evaluate = slow_evaluate
    policy = SentinelPolicy(name=name, policy=source, enforcement_level=level, **kwargs)
    await operator.write(job_policies.UPSERT, calls.JobPolicyWrite(policy=policy))


@pytest.mark.parametrize(
    "source",
    [
        "// A comment.\r\njob.ID == 'web'\r\n",
        "job.Constraints.all(c, false)",
        "!has(job.Periodic) && existing_job == null",
        "''",
        "job.ID.upperAscii().split('E') == ['W', 'B'] && [1, 2].sum() == 3",
        "job.TaskGroups.map(g, g.Name)",
    ],
)
def test_valid_policies_are_accepted_and_pass(source):
    assert evaluate(Question(source)).passed
    assert evaluate(Question(source, VARIABLES)).passed


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("['one', '', 'two\\n']", "one; two\\n"),
        ("0", "must be a boolean"),
        ("null", "must be a boolean"),
        ("job.Priorty < 70", 'at "Priorty": a field or key is missing'),
        ("job.Meta[job.Meta.word]", "a field or key is missing"),
        ("job.ID.matches(job.Meta.key)", 'at "matches"'),
        ("job.ID.startsWith(1)", 'at "startsWith": a function received invalid'),
        ("job.Meta.key + 1", "wrong type"),
        ("1 / 0", "division by zero"),
    ],
)
def test_failure_has_a_reason_but_no_job_values(source, reason):
    verdict = evaluate(Question(source, VARIABLES))
    assert not verdict.passed
    assert reason in verdict.reason
    assert "hunter2" not in verdict.reason


@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        ({"source": "\nmain = rule { true }"}, "line 2, column 6.*CEL expression"),
        ({"source": "jbo.ID == ''"}, 'unknown variable "jbo"'),
        ({"source": "1" * 20_000}, "1 to 16384 characters"),
        ({"source": "job.ID.startswith('w')"}, 'unknown function "startswith".*startsWith'),
        ({"level": "hard"}, "one of advisory"),
        ({"scope": "submit-host-volume"}, "must be submit-job"),
        ({"name": "a b"}, "name must be"),
    ],
)
async def test_invalid_policy_is_not_stored(invalid, message):
    async with running() as world:
        with pytest.raises(InvalidRequestError, match=message):
            await apply(Operator(world), **{"source": "true", **invalid})
        assert await world.get(job_policies.LIST) == []


@pytest.mark.parametrize("method", [jobs.REGISTER, jobs.PLAN], ids=["run", "plan"])
async def test_each_level_warns_or_rejects(method):
    async with managed() as admin:
        await admin.policy("write", 'namespace "default" { policy = "write" }')
        user = Operator(admin.world, (await admin.token("write"))["SecretID"])
        plain = calls.JobWrite(job=job(count=3))
        overriding = calls.JobWrite(job=job(count=3), policy_override=True)
        await apply(admin, AT_MOST_TWO, HARD, description="two are enough")
        with pytest.raises(ValidationError, match='hard-mandatory policy "small": two are enough'):
            await admin.write(method, overriding)
        await apply(admin, AT_MOST_TWO, SOFT)
        with pytest.raises(ValidationError, match="-policy-override"):
            await admin.write(method, plain)
        with pytest.raises(PermissionDeniedError, match="sentinel-override"):
            await user.write(method, overriding)
        assert admin.world.state.job("default", "web") is None
        assert "(overridden)" in (await admin.write(method, overriding))["Warnings"]
        await apply(admin, "\ufeff" + AT_MOST_TWO, ADVISORY)
        assert 'advisory policy "small"' in (await user.write(method, plain))["Warnings"]
        await apply(admin, "token.Policies == ['write'] && job_namespace.Name == 'default'")
        assert "policy" not in (await user.write(method, plain))["Warnings"]


async def test_policies_apply_to_scale_and_revert_on_any_server():
    async with running(3) as world:
        user = Operator(world, at=world.followers[0])
        await world.register(job(count=3))
        await world.register(job(count=1))
        await apply(user, AT_MOST_TWO)
        with pytest.raises(ValidationError, match='"small"'):
            await user.write(jobs.SCALE, calls.JobScale(job_id="web", group="group", count=3))
        with pytest.raises(ValidationError, match='"small"'):
            await user.write(jobs.REVERT, calls.JobRevert(job_id="web", version=0))
        await user.write(jobs.SCALE, calls.JobScale(job_id="web", group="group", count=2))
        await user.write_by_id(job_policies.DELETE, "small")
        await user.write(jobs.REVERT, calls.JobRevert(job_id="web", version=0))


async def test_policies_apply_to_framework_tasks():
    async with running() as world:
        await world.node()
        await apply(Operator(world), "job.Type != 'batch'")
        framework = await subscribed(world)
        with pytest.raises(ValidationError, match='"small"'):
            await framework.launch()
        assert not list(world.state.allocs())


async def test_a_job_that_changes_while_it_is_checked_is_checked_again():
    async with running() as world:
        await apply(Operator(world), "existing_job == null")
        first = asyncio.ensure_future(world.register(job(count=1)))
        await asyncio.sleep(0.5)
        with pytest.raises(ValidationError, match='"small"'):
            await world.register(job(count=2))
        await first


@pytest.mark.real_time
async def test_endless_policy_is_aborted_and_the_next_is_evaluated():
    enforcement, endless = Enforcement(), "true"
    for _ in range(6):
        endless = f"{list(range(100))}.all(x, {endless})"
    async with asyncio.TaskGroup() as tasks:
        owner = tasks.create_task(enforcement.run())
        assert "longer than 2s" in (await enforcement.evaluate(Question(endless, VARIABLES))).reason
        assert (await enforcement.evaluate(Question("job.ID == 'web'", VARIABLES))).passed
        owner.cancel()


async def test_the_overrides_of_a_run_must_pass_the_policies():
    async with managed() as admin:
        await apply(admin, AT_MOST_TWO)
        await admin.write(jobs.REGISTER, calls.JobWrite(job=work(RunPolicy={"MaxCount": 4})))
        await admin.policy("write", 'namespace "default" { policy = "write" }')
        token = (await admin.token("write"))["SecretID"]
        with pytest.raises(InvalidRequestError, match='policy "small"'):
            await submit(admin.world, token=token, count=3)
        assert not admin.world.state.jobs_by_parent("default", "work")
        assert (await submit(admin.world, token=token, count=2))["State"] == "queued"


@pytest.mark.real_time
async def test_without_the_cel_library_no_job_passes_a_stored_policy(monkeypatch):
    monkeypatch.setitem(sys.modules, "cel", None)
    monkeypatch.setattr(enforcement, "__package__", "absent")
    policy = SentinelPolicy(name="any", policy="true", enforcement_level=ADVISORY)
    monkeypatch.setattr(enforcement, "policies_by_prefix", lambda _: [policy])
    state = mock.Mock(job=lambda *_: None, namespace=lambda _: None)
    caller = SimpleNamespace(name="", token=None, rights=SimpleNamespace(management=True))
    with pytest.raises(DefiniteError, match="lacks the CEL library"):
        await Enforcement().check(state, Job(id="web"), caller)
