"""Groups of several tasks, restarts, signals and failures, through a whole agent with a scripted driver."""

import asyncio

import msgspec
import pytest

from nomadpy.agent.drivers.base import ExitResult, TaskConfig, TaskPaths
from nomadpy.agent.runner.alloc_runner import UnknownTaskError
from nomadpy.agent.runner.task_runner import TaskNotRunningError
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY, STACK_KEY
from nomadpy.models.jobs.task_blocks import DispatchPayloadConfig, Vault
from nomadpy.runtime.errors import NomadError
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, World, allocation, kinds, task


async def test_tasks_start_and_stop_in_lifecycle_order() -> None:
    world = World()
    world.driver.script("init", Script(runs_s=2.0))
    world.driver.script("main", Script(runs_s=10.0))
    world.driver.script("after", Script(runs_s=1.0))
    world.driver.script("clean", Script(runs_s=1.0))
    alloc = allocation(
        task("clean", hook="poststop"),
        task("after", hook="poststart"),
        task("main"),
        task("init", hook="prestart"),
        task("side", hook="prestart", sidecar=True),
        kind="batch",
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert sorted(world.driver.started[:2]) == ["init", "side"]
    assert world.driver.started[2:] == ["main", "after", "clean"]
    seen = world.servers.reported[alloc.id]
    assert "Main Tasks Dead" in kinds(seen, "side")
    assert "Killed" not in kinds(seen, "main")


async def test_a_failed_task_stops_its_siblings_then_poststop_runs() -> None:
    world = World()
    world.driver.script("bad", Script(runs_s=1.0, exit_code=1))
    world.driver.script("clean", Script(runs_s=1.0))
    alloc = allocation(task("bad"), task("good"), task("clean", hook="poststop"))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    seen = world.servers.reported[alloc.id]
    assert kinds(seen, "good")[-4:] == ["Sibling Task Failed", "Killing", "Terminated", "Killed"]
    assert world.driver.started[-1] == "clean"
    # "failed" was reported only after every task had stopped.
    assert [r.client_status for r in world.servers.reports].count("failed") == 1


async def test_a_failed_prestart_task_keeps_the_main_task_from_starting() -> None:
    world = World()
    world.driver.script("init", Script(runs_s=1.0, exit_code=1))
    alloc = allocation(task("init", hook="prestart"), task("main"))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert world.driver.started == ["init"]


async def test_the_leaders_exit_stops_the_group() -> None:
    world = World()
    world.driver.script("lead", Script(runs_s=3.0))
    alloc = allocation(task("lead", leader=True), task("log"), kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert "Leader Task Dead" in kinds(world.servers.reported[alloc.id], "log")


async def test_the_leader_is_stopped_before_the_others() -> None:
    world = World()
    world.driver.script("lead", Script(stop_s=2.0))
    alloc = allocation(task("log"), task("lead", leader=True))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        await world.servers.until(lambda: world.driver.live() == ["lead", "log"])
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    stops = [c for c in world.driver.calls if c.startswith(("stop", "destroy"))]
    assert stops.index("destroy lead") < stops.index("stop log")


async def test_a_crashing_task_restarts_by_its_policy_and_then_fails() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0, exit_code=9))
    alloc = allocation(task(attempts=2, delay_s=5.0))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    assert world.driver.started == ["task"] * 3
    seen = world.servers.reported[alloc.id]
    assert seen.task_states is not None
    assert seen.task_states["task"].restarts == 2
    assert [c.attempt for c in world.driver.configs] == [1, 2, 3]


@pytest.mark.parametrize(
    ("meta", "is_limited", "timeout_s"),
    [
        ({STACK_KEY: "s"}, False, 120),
        ({STACK_KEY: "s"}, True, 30),
        ({STACK_KEY: "s", JOB_FILE_KEY: "true"}, False, 30),
    ],
)
async def test_an_imported_job_gets_its_grace_period_unless_the_operator_limits_it(
    meta, is_limited, timeout_s
):
    world, alloc = World(), allocation(task(kill_timeout=120 * SECOND))
    world.driver.script("task", Script(stop_s=None))
    alloc = msgspec.structs.replace(alloc, job=msgspec.structs.replace(alloc.job, meta=meta))
    async with world.running(limits_imported_jobs=is_limited):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await asyncio.sleep(timeout_s - 1)
        assert world.servers.status(alloc.id) == "running"
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete", within_s=10)


async def test_a_task_that_ignores_its_signal_is_killed_after_the_capped_timeout() -> None:
    world = World()
    world.driver.script("task", Script(stop_s=None))
    alloc = allocation(task(kill_timeout=3600 * SECOND, kill_signal="SIGQUIT"))
    async with world.running(max_kill_timeout_s=10.0):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        process = next(iter(world.driver.processes.values()))
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete", within_s=20)
    assert process.signals == ["SIGQUIT"]
    states = world.servers.reported[alloc.id].task_states
    assert states is not None
    killing = next(e for e in states["task"].events or [] if e.type == "Killing")
    assert killing.kill_timeout == 10 * SECOND


async def test_a_failed_stop_is_retried() -> None:
    world = World()
    world.driver.refuse_stop = 2
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert world.driver.live() == []
    assert [result.signal for (result,) in world.driver.exits.values()] == [2]


async def test_one_task_all_running_tasks_and_all_tasks_can_be_restarted() -> None:
    world = World()
    world.driver.script("init", Script(runs_s=0.5))
    alloc = allocation(task("init", hook="prestart"), task("a"), task("b"))
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.driver.live() == ["a", "b"])
        runner = agent.sync.runner(alloc.id)
        await world.servers.until(lambda: runner.tasks["b"].is_running)
        await runner.restart("a")
        await world.servers.until(lambda: world.driver.started[3:] == ["a"])
        await world.servers.until(lambda: runner.tasks["a"].is_running)
        await runner.restart()
        await world.servers.until(lambda: sorted(world.driver.started[4:]) == ["a", "b"])
        await world.servers.until(lambda: all(runner.tasks[n].is_running for n in "ab"))
        await runner.restart(all_tasks=True)
        await world.servers.until(lambda: len(world.driver.started) == 9)
        assert world.driver.started[6] == "init"
        with pytest.raises(UnknownTaskError, match="Could not find task runner for task: zz"):
            await runner.restart("zz")
        with pytest.raises(TaskNotRunningError, match="Task not running"):
            await runner.restart("init")


async def test_a_signal_reaches_the_task_and_its_events() -> None:
    world = World()
    alloc = allocation()
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        runner = agent.sync.runner(alloc.id)
        await runner.signal("SIGUSR1", "task")
        await world.servers.until(lambda: "Signaling" in kinds(world.servers.reported[alloc.id]))
        with pytest.raises(NomadError) as caught:
            await runner.signal("SIGUSR1", "zz")
        assert caught.value.status == 500
        assert next(iter(world.driver.processes.values())).signals == ["SIGUSR1"]
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        with pytest.raises(TaskNotRunningError, match="Task not running"):
            await runner.signal("SIGUSR1")


async def test_a_start_error_is_a_driver_failure_and_is_retried_if_recoverable() -> None:
    world = World()
    world.driver.script("task", Script(start_error="image pull failed"), Script())
    alloc = allocation(task(attempts=1))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    states = world.servers.reported[alloc.id].task_states
    assert states is not None
    failure = next(e for e in states["task"].events or [] if e.type == "Driver Failure")
    assert failure.driver_error == "image pull failed"


async def test_an_agent_crash_during_a_start_does_not_run_the_task_twice() -> None:
    world = World()
    world.driver.script("task", Script(start_s=5.0))
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: "start task" in world.driver.calls)
    record = (await world.state.allocs())[0].tasks["task"]
    assert record.launching
    # The start succeeded, but no agent recorded it.
    world.driver.script("task", Script())
    other = World()
    other.driver, other.state, other.servers = world.driver, world.state, world.servers
    paths = TaskPaths(alloc="", task="", local="", secrets="", logs="")
    await world.driver.start(
        TaskConfig(
            id=f"{alloc.id}/task",
            alloc_id=alloc.id,
            task="task",
            namespace="default",
            job_id="web",
            group="g",
            paths=paths,
        )
    )
    async with other.running():
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        assert world.driver.live() == ["task"]
    # The task was recovered, not stopped or restarted.
    assert "destroy task" not in world.driver.calls
    assert world.driver.started == ["task"]


async def test_an_in_place_update_applies_without_a_restart() -> None:
    world = World()
    alloc = allocation(task(attempts=0))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        changed = allocation(task(attempts=3, delay_s=1.0), job={"version": 1})
        world.servers.change(alloc.id, job=changed.job)
        process = next(iter(world.driver.processes.values()))
        await world.servers.until(
            lambda: len(world.servers.desired) == 1 and len(world.servers.heartbeats) > 2
        )
        assert world.driver.started == ["task"]
        process.ended.set_result(ExitResult(exit_code=1))
        await world.servers.until(lambda: world.driver.started == ["task", "task"])


async def test_a_vault_block_on_a_node_without_vault_fails_the_task_with_a_reason() -> None:
    world = World()
    alloc = allocation(task(vault=Vault()))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    states = world.servers.reported[alloc.id].task_states
    assert states is not None
    failure = next(e for e in states["task"].events or [] if e.type == "Setup Failure")
    assert 'Vault cluster "default" is not configured' in failure.setup_error
    assert world.driver.started == []


async def test_a_bad_driver_config_or_an_absent_driver_fails_the_task() -> None:
    world = World()
    bad = allocation(task("bad", config={"bad": True}), number=1)
    absent = allocation(task("absent"), number=2)
    group = (absent.job.task_groups or [])[0] if absent.job else None
    assert group is not None
    other = msgspec.structs.replace((group.tasks or [])[0], driver="qemu")
    job = msgspec.structs.replace(
        absent.job, task_groups=[msgspec.structs.replace(group, tasks=[other])]
    )
    absent = msgspec.structs.replace(absent, job=job)
    async with world.running():
        world.servers.want(bad)
        world.servers.want(absent)
        await world.servers.until(lambda: world.servers.status(bad.id) == "failed")
        await world.servers.until(lambda: world.servers.status(absent.id) == "failed")
    assert world.driver.started == []


async def test_a_dispatch_payload_is_written_to_local() -> None:
    world = World()
    alloc = allocation(
        task(dispatch_payload=DispatchPayloadConfig(file="in.txt")), job={"payload": b"work"}
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        assert await world.directories.read(alloc.id, "task", "local/in.txt") == b"work"


async def test_config_and_env_are_interpolated() -> None:
    world = World()
    alloc = allocation(
        task(
            config={
                "command": "${attr.kernel.name}",
                "args": ["${NOMAD_TASK_NAME}", '${env["COLOR"]}'],
            },
            env={"COLOR": "green", "WHERE": "${node.datacenter}/${meta.rack}"},
            meta={"owner": "team-${NOMAD_GROUP_NAME}"},
        )
    )
    async with world.running(meta={"rack": "r7"}):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    config = world.driver.configs[0]
    assert config.config == {"command": "linux", "args": ["task", "green"]}
    assert config.env["WHERE"] == "dc1/r7"
    assert config.env["NOMAD_META_owner"] == config.env["NOMAD_META_OWNER"] == "team-g"
