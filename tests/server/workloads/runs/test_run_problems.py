"""A result reports killed processes and outputs that were left out."""

import pytest

from nomadpy.agent.drivers.base import ExitResult
from nomadpy.agent.runner import events
from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.allocations.task_failure import HOST_SHORTAGE, memory_problem
from nomadpy.models.calls import UpdateAllocsRequest
from nomadpy.models.jobs.run_files import AllocResult
from nomadpy.rpc.methods import nodes, runs
from tests.support.server.run_world import placed, submit, work
from tests.support.server.server_world import running

DOCKER = "A process in the container ran out of memory (limit: 32 MiB): raise memory."


def ended(*results):
    history = [event for end in results for event in (events.started(0), events.terminated(0, end))]
    return TaskState(state="dead", events=history)


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (ExitResult(child_oom_killed=True), "ran out of memory"),
        (ExitResult(exit_code=137, oom_killed=True), "ran out of memory"),
        (ExitResult(limits_met=DOCKER), "at the limit of 32 MiB"),
        (ExitResult(child_oom_killed=True, limits_met=HOST_SHORTAGE), HOST_SHORTAGE),
    ],
)
def test_only_a_kill_since_the_last_start_is_a_memory_problem(result, expected):
    assert expected in memory_problem(ended(result))
    assert memory_problem(ended(result, ExitResult())) == ""


@pytest.mark.parametrize("log_format", [14, 15])
async def test_problems_are_recorded_once_all_servers_know_them(log_format):
    async with running(log_formats=(1, log_format)) as world:
        node = await world.node()
        await world.register(work())
        run = await submit(world)
        [alloc] = await placed(node)
        update = Allocation(
            id=alloc.id,
            client_status="complete",
            task_states={"task": ended(ExitResult(child_oom_killed=True))},
            result=AllocResult(output_problems=("left out 'pipe'",)),
        )
        request = UpdateAllocsRequest(
            node_id=node.id, secret_id=node.node.secret_id, allocs=[update]
        )
        await world.call(nodes.UPDATE_ALLOCS, request)
        run = await world.get(runs.GET, run["ID"])
        [instance] = run["Instances"]
        reported = [
            run["Reason"],
            instance["Tasks"][0]["MemoryProblem"],
            instance["OutputProblems"],
        ]
        assert run["State"] == "succeeded"
        killed = "a process ran out of memory (OOM killed)"
        expected = [f'in task "task", {killed}', killed, ["left out 'pipe'"]]
        assert reported == (expected if log_format == 15 else ["", "", []])
