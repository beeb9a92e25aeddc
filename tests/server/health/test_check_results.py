"""Servers act on the check results in task events, and store the settings of imported checks."""

import asyncio

import pytest

from nomadpy.agent.runner import events
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import ValidationError
from tests.support.server.server_world import SECOND, job, rolling, running


def after_start(*later):
    return {"task": TaskState(state="running", events=[events.started(1), *later])}


def checked_job(**settings):
    check = {
        "Type": "script",
        "Command": "c",
        "TaskName": "task",
        "Interval": SECOND,
        "Timeout": SECOND,
    }
    return job(group={"Services": [{"Name": "web", "Checks": [check | settings]}]})


async def deploy(world, node):
    await world.register(job(count=1, Update=rolling(AutoRevert=True, HealthCheck="checks")))
    await world.settled()
    await world.obeyed([node], lambda: world.state.job("default", "web").stable)


@pytest.mark.parametrize(
    ("reason", "version"), [("used up its retries", 2), ("not passing by healthy_deadline", 1)]
)
async def test_only_used_up_retries_roll_back_before_the_progress_deadline(reason, version):
    async with running() as world:
        node = await world.node()
        await deploy(world, node)
        await world.register(job(count=1, Update=rolling(AutoRevert=True), Meta={"v": "1"}))
        await world.settled()
        (alloc,) = node.wanted()
        # The verdict can reach the servers before its event does.
        await node.report(alloc, healthy=False)
        await asyncio.sleep(2)
        tasks = after_start(events.unhealthy(2, f'Check "c" of a service {reason}'))
        await node.report(alloc, healthy=False, tasks=tasks)
        await asyncio.sleep(2)
        assert world.state.job("default", "web").version == version


async def test_a_job_without_services_is_failing_while_its_image_check_fails():
    async with running() as world:
        node = await world.node()
        await deploy(world, node)
        results = []
        for result, state in (("failed: exit code 1: secret", "failing"), ("passed", "healthy")):
            results.append(events.driver_message(2, f"Image health check {result}"))
            await node.report(*node.wanted(), tasks=after_start(*results))
            health = await world.get(jobs.HEALTH, "web")
            assert health["State"] == state
            assert "secret" not in health["Reason"]


@pytest.mark.parametrize(("log_format", "strict"), [(10, None), (11, True)])
async def test_check_settings_are_dropped_with_a_warning_until_finalization(log_format, strict):
    async with running(log_formats=(1, log_format)) as world:
        reply = await world.register(checked_job(Strict=True))
        (group,) = world.state.job("default", "web").task_groups
        assert group.services[0].checks[0].strict is strict
        assert ("strict is ignored" in reply["Warnings"]) == (not strict)


async def test_invalid_check_settings_are_rejected():
    async with running() as world:
        with pytest.raises(ValidationError, match=r"(?s)start_period cannot.*cannot be combined"):
            await world.register(
                checked_job(StartPeriod=-1, FailDeployment=True, OnUpdate="ignore")
            )
