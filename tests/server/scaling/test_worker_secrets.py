"""A pool of warm workers follows its service's external secrets, and scaling replaces no worker."""

import asyncio

import pytest
from msgspec.structs import replace

from nomadpy.fsm.commands import JobRegister
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.template_inputs import KIND, VERSION
from nomadpy.models.job_owner import JobOwner, OwnerKind, job_owner, owning_stack
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY, STACK_KEY
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, WARM_WORKERS
from tests.support.server.run_world import live, placed, submit, work
from tests.support.server.server_world import running


async def first_worker(world, **meta):
    node = await world.node()
    assert WARM_WORKERS in world.state.node(node.id).attributes[FEATURES_ATTRIBUTE]
    spec = work(Meta={STACK_KEY: "shop"} | meta, RunPolicy={"Workers": {"Min": 1, "Max": 2}})
    secret = {"Name": "supplied", "Provider": "nomad", "Path": "nomad/jobs/work"}
    spec["TaskGroups"][0]["Tasks"][0]["Secrets"] = [secret]
    await world.register(spec)
    [worker] = await placed(node)
    await node.report(worker)
    return node, worker


def change_mode(job):
    return job.task_groups[0].tasks[0].secrets[0].change_mode or ""


async def scale_up(world, node):
    for _ in range(2):
        await submit(world)
    await world.until(lambda: len(live(node)) == 2, "a second worker")
    await asyncio.sleep(10)


async def test_a_pool_is_owned_by_its_job_which_is_owned_by_its_stack():
    async with running() as world:
        _, worker = await first_worker(world)
        assert job_owner(worker.job) == JobOwner(OwnerKind.WORKER_POOL, "work")
        assert job_owner(world.state.job("default", "work")) == JobOwner(OwnerKind.STACK, "shop")
        assert owning_stack(worker.job) == "shop"


@pytest.mark.parametrize(("meta", "mode"), [({}, "deploy"), ({JOB_FILE_KEY: "true"}, "")])
async def test_only_the_workers_of_an_imported_job_watch_its_secrets(meta, mode):
    async with running() as world:
        _, worker = await first_worker(world, **meta)
        assert change_mode(worker.job) == mode
        assert change_mode(world.state.job("default", "work")) == ""


async def test_a_changed_secret_replaces_a_worker_once():
    async with running() as world:
        node, old = await first_worker(world)
        changed = TaskEvent(type=KIND, details={VERSION: str(old.job.version)})
        state = TaskState(state="running", events=[TaskEvent(type="Started"), changed])
        await node.report(old, tasks={"task": state})
        [new] = await world.until(
            lambda: [alloc for alloc in live(node) if alloc.id != old.id], "a new worker"
        )
        await node.report(old, status="complete")
        await node.report(new)
        await scale_up(world, node)
        assert new.id in {alloc.id for alloc in live(node)}


async def test_scaling_keeps_a_worker_that_an_earlier_release_derived():
    async with running() as world:
        node, worker = await first_worker(world)
        [group] = worker.job.task_groups
        [task] = world.state.job("default", "work").task_groups[0].tasks
        tasks = [replace(group.tasks[0], secrets=task.secrets)]
        earlier = replace(worker.job, task_groups=[replace(group, tasks=tasks)])
        await world.leader.server.core.propose(JobRegister(job=earlier))
        await scale_up(world, node)
        assert [change_mode(alloc.job) for alloc in live(node)] == ["", ""]
