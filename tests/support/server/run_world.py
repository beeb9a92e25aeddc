"""Start runs on simulated servers, and end them as a client would."""

import asyncio

from nomadpy.fsm.commands import RunsDelete
from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState, alloc_index
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.calls import UpdateAllocsRequest, Write
from nomadpy.models.calls.runs import RunRetry, RunSubmit
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.run import RunRequest
from nomadpy.rpc.methods import nodes, runs
from nomadpy.state.tables import run_limits
from tests.support.server.server_world import SECOND, body, job

TIMED_OUT = "allocation exceeded max_run_duration"


def batch(name, **fields):
    """A batch job whose first failure is final."""
    group = {"ReschedulePolicy": {"Attempts": 0, "Unlimited": False}, **fields.pop("group", {})}
    return job(name, **{"Type": "batch", "Update": None, "group": group, **fields})


def work(name="work", max_running=0, **fields):
    rules = {"MetaOptional": ["n"], "MaxRunning": max_running}
    return batch(name, ParameterizedJob=rules, **fields)


async def submit(world, job_id="work", key="", token="", namespace="default", **fields):
    options = WriteOptions(token=token, namespace=namespace)
    request = RunRequest(**fields)
    call = RunSubmit(job_id=job_id, request=request, idempotency_key=key, options=options)
    return body(await world.call(runs.SUBMIT, call))


async def retry(world, run, key=""):
    return body(await world.call(runs.RETRY, RunRetry(id=run["ID"], idempotency_key=key)))


async def canceled(world, **fields):
    """Return the result of a run that is canceled while it is queued."""
    run = await submit(world, **fields)
    return body(await world.call(runs.CANCEL, Write(id=run["ID"])))


async def pass_retention_time(world, seconds):
    """Advance only the retention clock, and let the leader act on it."""
    clock_ns = run_limits.clock_ns(world.state) + seconds * SECOND
    await world.leader.server.core.propose(RunsDelete(clock_ns=clock_ns))
    await asyncio.sleep(5)


def live(node, job_id=None):
    allocs = [
        alloc
        for alloc in node.wanted()
        if alloc.client_status in ("pending", "running") and job_id in (None, alloc.job_id)
    ]
    return sorted(allocs, key=lambda alloc: (alloc.create_index, alloc_index(alloc)))


async def placed(node, job_id=None):
    return await node.world.until(lambda: live(node, job_id), f"an allocation of {job_id}")


async def exit_with(node, alloc, code=0, started_at=ZERO_TIME, **fields):
    events = [TaskEvent(type="Started"), TaskEvent(type="Terminated", exit_code=code)]
    state = TaskState(state="dead", failed=bool(code), started_at=started_at, events=events)
    update = Allocation(
        id=alloc.id,
        client_status="failed" if code else "complete",
        task_states={"task": state},
        **fields,
    )
    request = UpdateAllocsRequest(node_id=node.id, secret_id=node.node.secret_id, allocs=[update])
    await node.world.call(nodes.UPDATE_ALLOCS, request)


async def finish(node, run, *codes, token="", **fields):
    """End the run's allocations with these exit codes, and return the run."""
    for alloc, code in zip(await placed(node, run["RunJobID"]), codes or [0], strict=True):
        await exit_with(node, alloc, code, **fields)
    return await node.world.get(runs.GET, run["ID"], token=token)
