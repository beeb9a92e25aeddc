"""The guard reads from a job which of its tasks write to a volume, and so are killed last."""

from unittest.mock import Mock

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.protection import guard
from nomadpy.agent.runner.task_machine import LIVE
from nomadpy.models.jobs.resources import Resources
from tests.support.agent.agent_world import allocation, task
from tests.support.server.release_world import service, stack


@pytest.mark.parametrize("read_only", [False, True])
async def test_only_a_writer_ranks_below_a_stateless_task(monkeypatch, read_only):
    monkeypatch.setattr(guard.CgroupCounters, "find", Mock())
    database = service("db", 1, volume="a")
    database["TaskGroups"][0]["Tasks"][0]["VolumeMounts"][0]["ReadOnly"] = read_only
    memory = guard.MemoryGuard(Mock(), None)
    async with stack() as app:
        await app.up(database, service("worker", 1))
        for alloc in app.node.allocs():
            task = alloc.job.task_groups[0].tasks[0]
            memory.task_changed(Mock(alloc=alloc, task=task, phase=next(iter(LIVE)), cgroups=list))
    scores = {task.job_id: task.score for task in memory._tasks.values()}
    assert (scores["db"] < scores["worker"]) != read_only


def test_a_resized_task_is_judged_by_its_new_size(monkeypatch):
    monkeypatch.setattr(guard.CgroupCounters, "find", Mock())
    memory, live = guard.MemoryGuard(Mock(), None), next(iter(LIVE))
    for phase_before, memory_mb in ((None, 64), (live, 32)):
        resources = Resources(memory_mb=memory_mb, resize="in-place")
        resized = task(resources=resources, config={"memory_hard_limit": 2 * memory_mb})
        change = Mock(alloc=allocation(resized), task=resized, cgroups=list)
        change.phase_before, change.phase = phase_before, live
        memory.task_changed(change)
    assert [(each.reserved_mb, each.limit_mb) for each in memory._tasks.values()] == [(32, 64)]


async def test_a_child_that_a_host_shortage_killed_is_not_blamed_on_the_tasks_limit(monkeypatch):
    monkeypatch.setattr(guard.CgroupCounters, "find", Mock())
    monkeypatch.setattr(guard, "oom_record", lambda _: "oom-kill:global_oom,task_memcg=/mine")
    memory = guard.MemoryGuard(Mock(monotonic=lambda: 0.0), None)
    parent = task()
    alloc = allocation(parent)
    change = Mock(alloc=alloc, task=parent, phase=next(iter(LIVE)), cgroups=lambda: ["/mine"])
    memory.task_changed(change)
    result = await memory.explain_exit(alloc.id, parent.name, ExitResult(child_oom_killed=True))
    assert (result.successful, result.oom_killed) == (True, False)
    assert "its host ran short of memory" in result.limits_met
