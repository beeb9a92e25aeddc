"""Access to one job's runs reveals nothing else."""

import contextlib
import hashlib
import json

import pytest

from nomadpy.acl.compiled import compile_rights
from nomadpy.acl.policy import parse_rules
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models.calls import JobDispatch, JobWrite
from nomadpy.models.calls.runs import DownloadRequest, RunSubmit
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import AllocResult, RunFile, TaskOutput
from nomadpy.rpc.methods import jobs, run_files, runs
from nomadpy.runtime.errors import NotFoundError, PermissionDeniedError
from nomadpy.server.workloads.runs.access import START, has_access
from tests.support.server.acl_world import Operator, managed
from tests.support.server.run_world import batch, finish, work
from tests.support.server.server_world import running


async def caller_with(admin, rules):
    await admin.policy("caller", f'namespace "default" {{\n{rules}\n}}')
    for name in ("work", "other"):
        await admin.write(jobs.REGISTER, JobWrite(job=work(name)))
    return Operator(admin.world, (await admin.token("caller"))["SecretID"])


@pytest.mark.parametrize(
    "source", ["local/in", "${NOMAD_INPUT_DIR}/page", "../alloc/run-inputs/page"]
)
async def test_only_a_trusted_caller_can_supply_a_template(source):
    job = work("work")
    job["TaskGroups"][0]["Tasks"][0] |= {
        "DispatchPayload": {"File": "in"},
        "Templates": [{"SourcePath": source, "DestPath": "local/out"}],
    }
    starts = [(runs.SUBMIT, RunSubmit(job_id="work")), (jobs.DISPATCH, JobDispatch(job_id="work"))]
    async with managed() as admin:
        caller = await caller_with(admin, 'capabilities = ["dispatch-job"]')
        await admin.write(jobs.REGISTER, JobWrite(job=job))
        for start in starts:
            await admin.write(*start)
            with pytest.raises(PermissionDeniedError, match="nomadpy_trust_callers"):
                await caller.write(*start)
        await admin.write(
            jobs.REGISTER, JobWrite(job=job | {"Meta": {"nomadpy_trust_callers": "true"}})
        )
        for start in starts:
            await caller.write(*start)
        assert len(await admin.get(runs.LIST, "work")) == 4


async def test_a_runs_rule_covers_only_its_jobs_runs():
    async with managed() as admin:
        caller = await caller_with(admin, 'runs "work" { policy = "write" }')
        run = await caller.write(runs.SUBMIT, RunSubmit(job_id="work", will_wait=True))
        await caller.write_by_id(runs.CANCEL, run["ID"])
        assert (await caller.get(runs.GET, run["ID"]))["Withheld"] == []
        other = await admin.write(runs.SUBMIT, RunSubmit(job_id="other"))
        await admin.write(jobs.REGISTER, JobWrite(job=batch("work/run-1", ParentID="work")))
        assert len(await caller.get(runs.LIST, "work")) == 1
        for denied in (
            caller.write(runs.SUBMIT, RunSubmit(job_id="other")),
            caller.get(runs.LIST, "other"),
            caller.get(jobs.GET, "work"),
            caller.write_by_id(runs.CANCEL_ALL, "other"),
        ):
            with pytest.raises(PermissionDeniedError):
                await denied
        for hidden in (other["ID"], other["RunJobID"], "work/run-1"):
            with pytest.raises(NotFoundError):
                await caller.get(runs.GET, hidden)
            for method in (runs.CANCEL, runs.DELETE):
                with pytest.raises(NotFoundError):
                    await caller.write_by_id(method, hidden)
        assert await caller.write_by_id(runs.CANCEL_ALL, "work") == {"Canceled": 0}
        await caller.write_by_id(runs.DELETE, run["ID"])
        assert await admin.get(runs.LIST, "work") == []


async def test_a_token_that_reads_runs_cannot_cancel_or_delete_them():
    async with managed() as admin:
        reader = await caller_with(admin, 'runs "work" { policy = "read" }')
        run = await admin.write(runs.SUBMIT, RunSubmit(job_id="work"))
        for method, name in (
            (runs.CANCEL, run["ID"]),
            (runs.DELETE, run["ID"]),
            (runs.CANCEL_ALL, "work"),
        ):
            with pytest.raises(PermissionDeniedError):
                await reader.write_by_id(method, name)


@pytest.mark.parametrize(
    "rules",
    [
        'runs "work" { policy = "read" }',
        'policy = "deny"\nruns "work" { policy = "write" }',
        'runs "*" { policy = "write" }\nruns "work" { policy = "deny" }',
        'capabilities = ["dispatch-job"]',
    ],
)
async def test_these_rules_cannot_start_a_run_and_wait_for_it(rules):
    async with managed() as admin:
        caller = await caller_with(admin, rules)
        with pytest.raises(PermissionDeniedError):
            await caller.write(runs.SUBMIT, RunSubmit(job_id="work", will_wait=True))
        assert await admin.get(runs.LIST, "work") == []


@pytest.mark.parametrize(
    ("namespace", "job_id", "rules", "allowed"),
    [
        ("default", "web", "", True),
        ("default", "blog", "", False),
        ("other", "web", "", False),
        ("default", "web", 'namespace "default" { policy = "deny" }', False),
    ],
)
async def test_only_the_named_callers_can_start_runs(namespace, job_id, rules, allowed):
    async with running() as world:
        await world.register(work(RunPolicy={"Callers": ["web"]}))
        task = Workload(namespace, job_id, "group", "task")
        rights = WorkloadRights(task, compile_rights([parse_rules(rules)]))
        assert has_access(world.state, rights, "default", "work", START) is allowed


@pytest.mark.parametrize(
    ("rules", "visible"),
    [
        ('capabilities = ["read-job"]', []),
        ('capabilities = ["read-job", "read-logs"]', ["printed", "warned"]),
        ('runs "work" { policy = "read" }', ["printed", "warned", "report.csv"]),
    ],
)
async def test_task_output_needs_more_than_read_job(rules, visible):
    result = AllocResult(
        outputs=(
            RunFile(name="report.csv", size=0, digest=f"sha256:{hashlib.sha256().hexdigest()}"),
        ),
        tasks=(TaskOutput(task="task", stdout="printed", stderr_tail="warned"),),
    )
    async with managed() as admin:
        caller = await caller_with(admin, rules)
        run = await admin.write(runs.SUBMIT, RunSubmit(job_id="work"))
        seen = await finish(await admin.world.node(), run, token=caller.secret, result=result)
        assert [
            text for text in ("printed", "warned", "report.csv") if text in str(seen)
        ] == visible


@pytest.mark.parametrize(
    ("rules", "is_visible"),
    [
        ('policy = "read"\ncapabilities = ["read-logs", "dispatch-job"]', False),
        ('capabilities = ["read-job", "read-job-secrets"]', True),
        ('policy = "write"', True),
        ('runs "work" { policy = "read" }', True),
    ],
)
async def test_parameters_need_more_than_read_job(rules, is_visible):
    job, meta = work("work"), {"password": "hunter2"}
    job["ParameterizedJob"] = {"MetaOptional": ["password"]}
    async with managed() as admin:
        caller = await caller_with(admin, rules)
        await admin.write(jobs.REGISTER, JobWrite(job=job))
        run = await admin.write(
            runs.SUBMIT, RunSubmit(job_id="work", request=RunRequest(meta=meta))
        )
        for seen in (await caller.get(runs.GET, run["ID"]), *await caller.get(runs.LIST, "work")):
            assert seen["Meta"] == (meta if is_visible else {})
            assert ("Meta" in seen["Withheld"]) is not is_visible


@pytest.mark.parametrize(
    ("capability", "downloadable"),
    [("read-job", []), ("read-logs", ["stdout"]), ("read-fs", ["stdout", "report.csv"])],
)
async def test_downloading_an_output_file_needs_more_than_read_logs(capability, downloadable):
    empty = RunFile(name="report.csv", size=0, digest=f"sha256:{hashlib.sha256().hexdigest()}")
    result = AllocResult(outputs=(empty,), tasks=(TaskOutput(task="task", stdout="printed"),))
    async with managed() as admin:
        caller = await caller_with(admin, f'capabilities = ["read-job", "{capability}"]')
        run = await admin.write(runs.SUBMIT, RunSubmit(job_id="work"))
        await finish(await admin.world.node(), run, token=admin.secret, result=result)
        options = QueryOptions(token=caller.secret)
        downloaded = []
        for name in ("", "report.csv"):
            request = DownloadRequest(run_id=run["ID"], name=name, options=options)
            with contextlib.suppress(PermissionDeniedError):
                async with admin.world.leader.server.open(run_files.DOWNLOAD, request) as stream:
                    downloaded.append(json.loads(await stream.receive())["Name"])
        assert downloaded == downloadable
