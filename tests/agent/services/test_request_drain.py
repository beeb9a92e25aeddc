"""When a task that serves requests gets its kill signal."""

import asyncio

import pytest

from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.ingress import Ingress
from nomadpy.models.network.requests import InProgress, InstanceRequests
from nomadpy.runtime.errors import NoLeaderError, UnsupportedError
from tests.support.agent.agent_world import SECOND, World, allocation, task

BUSY = InProgress(nodes={"other": InstanceRequests(unfinished=2)})
ROUTED = InProgress(nodes={"other": InstanceRequests(is_routed=True)})
UNREACHABLE = InProgress(unreachable=("other",))
IDLE = InProgress()
SITE = Service(name="web", provider="nomad", ingress=Ingress(host_names=["a.example.org"]))


def stop(world, runner):
    world.servers.change(runner.alloc.id, desired_status="stop")


def stop_without_delay(world, runner):
    transition = DesiredTransition(no_shutdown_delay=True)
    world.servers.change(runner.alloc.id, desired_status="stop", desired_transition=transition)


def fence(_world, runner):
    runner.fence("The lease expired")


def restart(_world, runner):
    runner.task("task").hooked.restart("Template changed")


def restart_unhealthy(_world, runner):
    runner.task("task").hooked.restart("Check failed", failed=True)


async def seconds_until_signal(actions, replies, delay_s=2):
    """Return when the task is stopped, and its events. actions, replies: by the second at which they happen or start to apply."""
    world = World()
    now = asyncio.get_running_loop().time
    group = {"services": [SITE], "shutdown_delay": delay_s * SECOND}
    alloc = allocation(task(kill_timeout=20 * SECOND), group=group)

    def reply(_request):
        current = replies[max(second for second in replies if second <= now() - started_s)]
        if isinstance(current, Exception):
            raise current
        return current

    world.servers.in_progress = reply
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        runner = agent.sync.runner(alloc.id)
        started_s = now()
        for second, action in actions.items():
            await asyncio.sleep(started_s + second - now())
            action(world, runner)
        await world.servers.until(lambda: "stop task" in world.driver.calls)
        events = [event.display_message for event in runner.task("task").state.events]
        return now() - started_s, events


@pytest.mark.parametrize(
    ("actions", "replies", "expected_s"),
    [
        pytest.param({0: stop}, {0: IDLE}, 2.5, id="idle"),
        pytest.param({0: stop}, {0: BUSY, 1: IDLE}, 2.5, id="done within the delay"),
        pytest.param({0: stop}, {0: BUSY, 9: IDLE}, 9, id="busy"),
        pytest.param({0: stop}, {0: BUSY}, 20.5, id="never done"),
        pytest.param({0: stop}, {0: ROUTED, 4: BUSY, 7: IDLE}, 7, id="a node lags"),
        pytest.param({0: stop}, {0: UNREACHABLE}, 2.5, id="a node is unreachable"),
        pytest.param({0: stop}, {0: BUSY, 3: UNREACHABLE, 7: IDLE}, 7, id="a busy node is"),
        pytest.param({0: stop}, {0: BUSY, 3: NoLeaderError(), 7: IDLE}, 7, id="a server fails"),
        pytest.param({0: stop}, {0: UnsupportedError("unknown method")}, 2.5, id="old servers"),
        pytest.param({0: stop_without_delay}, {0: BUSY}, 0.5, id="no delay"),
        pytest.param({0: stop, 5: stop_without_delay}, {0: BUSY}, 5, id="no further delay"),
        pytest.param({0: stop, 5: fence}, {0: BUSY}, 5, id="fenced"),
        pytest.param({0: restart}, {0: BUSY, 9: IDLE}, 11, id="restart"),
        pytest.param({0: restart}, {0: ROUTED}, 2.5, id="restart of a sidecar"),
        pytest.param({0: restart, 5: fence}, {0: BUSY}, 5.5, id="fenced during a restart"),
        pytest.param({0: restart_unhealthy}, {0: BUSY}, 0.5, id="unhealthy"),
    ],
)
async def test_the_signal_waits_for_requests_up_to_the_grace_period(actions, replies, expected_s):
    seconds, _ = await seconds_until_signal(actions, replies)
    assert expected_s <= seconds < expected_s + 0.45


async def test_events_explain_the_wait_and_report_requests_that_are_cut_off():
    _, events = await seconds_until_signal({0: stop}, {0: BUSY})
    assert "Waiting up to 20s for 2 requests to finish" in events
    assert "2 requests did not finish within 20s" in events
