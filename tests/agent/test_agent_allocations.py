"""The allocation lifecycle in a full agent, from desired state to the driver and back."""

import asyncio

import msgspec
import pytest

from nomadpy.agent.garbage_collector import GarbageLimits
from nomadpy.models.allocations.allocation import AllocDeploymentStatus, DesiredTransition
from nomadpy.models.jobs.job import DisconnectStrategy, UpdateStrategy
from nomadpy.models.jobs.resources import AllocatedResources, AllocatedSharedResources, PortMapping
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, World, allocation, kinds, task


def update_block(min_healthy_s: float, deadline_s: float) -> UpdateStrategy:
    return UpdateStrategy(
        max_parallel=1,
        health_check="task_states",
        min_healthy_time=int(min_healthy_s * SECOND),
        healthy_deadline=int(deadline_s * SECOND),
    )


async def test_an_allocation_runs_and_its_state_reaches_the_servers() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        seen = world.servers.reported[alloc.id]
        assert seen.client_description == "Tasks are running"
        assert kinds(seen) == ["Received", "Task Setup", "Started"]
        assert world.servers.statuses[0] == "ready"
        assert world.driver.configs[0].env["NOMAD_ALLOC_ID"] == alloc.id


async def test_a_stopped_allocation_is_killed_and_complete() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    seen = world.servers.reported[alloc.id]
    assert seen.client_description == "All tasks have completed"
    assert kinds(seen)[-3:] == ["Killing", "Terminated", "Killed"]
    assert world.driver.live() == []


async def test_batch_status_follows_the_exit_code() -> None:
    world = World()
    world.driver.script("good", Script(runs_s=1.0))
    world.driver.script("bad", Script(runs_s=1.0, exit_code=3))
    good = allocation(task("good"), number=1, kind="batch")
    bad = allocation(task("bad"), number=2, kind="batch")
    async with world.running():
        world.servers.want(good)
        world.servers.want(bad)
        await world.servers.until(lambda: world.servers.status(bad.id) == "failed")
        await world.servers.until(lambda: world.servers.status(good.id) == "complete")
    assert kinds(world.servers.reported[good.id], "good") == [
        "Received",
        "Task Setup",
        "Started",
        "Terminated",
    ]
    failed = world.servers.reported[bad.id]
    assert failed.client_description == "Failed tasks"
    assert failed.task_states is not None
    state = failed.task_states["bad"]
    assert state.failed
    assert kinds(failed, "bad")[-1] == "Not Restarting"
    assert (state.events or [])[-1].restart_reason == "Policy allows no restarts"


async def test_a_workload_is_recovered_after_an_agent_crash() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert world.driver.live() == ["task"]
    world.servers.reports.clear()
    async with world.running():
        await world.servers.until(lambda: world.servers.reports)
        assert world.driver.started == ["task"]
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert "recover task" in world.driver.calls


async def test_an_exit_while_the_agent_is_down_is_detected() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=5.0, exit_code=4))
    alloc = allocation(kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    await world.servers.until(lambda: world.driver.live() == [])
    async with world.running():
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    seen = world.servers.reported[alloc.id]
    assert seen.task_states is not None
    finished = [e for e in seen.task_states["task"].events or [] if e.type == "Terminated"]
    assert [e.exit_code for e in finished] == [4]
    assert world.driver.started == ["task"]


async def test_a_finished_batch_task_does_not_run_again_after_a_restart_of_the_agent() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0))
    alloc = allocation(kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    world.servers.reported.clear()
    async with world.running():
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert world.driver.started == ["task"]


async def test_a_task_lost_in_a_reboot_restarts_only_after_server_contact() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    world.driver.processes.clear()
    world.servers.stop(up=False)
    async with world.running() as agent:
        await world.servers.until(lambda: agent.sync.restored.is_set())
        start = world.servers.index
        await world.servers.until(lambda: len(world.driver.calls) >= 2)
        assert world.driver.started == ["task"]
        world.servers.stop(up=True)
        await world.servers.until(lambda: world.driver.started == ["task", "task"])
        assert world.servers.index == start


@pytest.mark.parametrize(("servers_return", "starts"), [(True, 1), (False, 2)])
async def test_a_replaced_task_that_exited_unobserved_restarts_only_without_servers(
    servers_return: bool, starts: int
) -> None:
    world = World()
    world.driver.script("task", Script(runs_s=5.0, exit_code=4), Script())
    alloc = allocation(task(attempts=1))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    await world.servers.until(lambda: world.driver.live() == [])
    world.servers.change(alloc.id, desired_status="stop")
    world.servers.stop(up=False)
    async with world.running():
        await asyncio.sleep(5)
        world.servers.stop(up=servers_return)
        await asyncio.sleep(60)
        assert len(world.driver.started) == starts


async def test_updates_from_a_server_outage_are_sent_afterward() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=20.0))
    alloc = allocation(kind="batch")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.stop(up=False)
        await world.servers.until(lambda: world.driver.processes == {})
        assert world.servers.status(alloc.id) == "running"
        world.servers.stop(up=True)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")


async def test_an_allocation_that_servers_forgot_is_killed_and_removed() -> None:
    world = World()
    alloc = allocation()
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.forget(alloc.id)
        await world.servers.until(lambda: not agent.sync.runners)
        assert world.driver.live() == []
        assert await world.state.allocs() == []
        assert await world.directories.known() == []


async def test_an_unknown_node_registers_again() -> None:
    world = World()
    async with world.running():
        await world.servers.until(lambda: len(world.servers.heartbeats) > 1)
        world.servers.node = None
        await world.servers.until(lambda: world.servers.node is not None)
    assert len(world.servers.registrations) == 2
    assert [n.status for n in world.servers.registrations] == ["initializing", "ready"]
    assert world.servers.registrations[0].secret_id == world.servers.registrations[1].secret_id


async def test_heartbeats_come_well_within_the_ttl() -> None:
    world = World()
    async with world.running():
        await world.servers.until(lambda: len(world.servers.heartbeats) > 20, within_s=600)
    gaps = [
        b - a for a, b in zip(world.servers.heartbeats, world.servers.heartbeats[1:], strict=False)
    ]
    assert max(gaps) < 8.0
    assert min(gaps) > 4.0


async def test_the_node_keeps_its_identity_over_restarts() -> None:
    world = World()
    async with world.running():
        await world.servers.until(lambda: world.servers.heartbeats)
    async with world.running():
        await world.servers.until(lambda: len(world.servers.registrations) == 2)
    first, second = world.servers.registrations
    assert (first.id, first.secret_id) == (second.id, second.secret_id)


async def test_dynamic_metadata_reregisters_the_node_and_survives_a_restart() -> None:
    world = World()
    async with world.running(meta={"rack": "r1", "tier": "gold"}) as agent:
        await world.servers.until(lambda: world.servers.heartbeats)
        await agent.metadata.apply({"color": "green", "rack": None})
        await world.servers.until(lambda: len(world.servers.registrations) == 2)
    assert world.servers.registrations[1].meta == {"tier": "gold", "color": "green"}
    async with world.running(meta={"rack": "r1", "tier": "gold"}) as agent:
        await world.servers.until(lambda: len(world.servers.registrations) == 3)
        assert agent.metadata.dynamic == {"color": "green", "rack": None}
    assert world.servers.registrations[2].meta == {"tier": "gold", "color": "green"}


async def test_a_replacement_waits_for_the_allocation_that_it_replaces() -> None:
    world = World()
    world.driver.script("task", Script(stop_s=3.0))
    old = allocation(number=1)
    new = allocation(number=2, previous_allocation=old.id)
    async with world.running():
        world.servers.want(old)
        await world.servers.until(lambda: world.servers.status(old.id) == "running")
        world.servers.change(old.id, desired_status="stop")
        world.servers.want(new)
        await world.servers.until(lambda: world.servers.status(new.id) == "running")
        assert world.servers.status(old.id) == "complete"
    first_running = next(
        i
        for i, a in enumerate(world.servers.reports)
        if a.id == new.id and a.client_status == "running"
    )
    assert any(
        a.id == old.id and a.client_status == "complete"
        for a in world.servers.reports[: first_running + 1]
    )


async def test_an_allocation_waits_for_a_stopping_one_that_has_its_port() -> None:
    """Servers count an allocation as lost while its node is away, and may give its port to another when the node returns."""
    world = World()
    world.driver.script("task", Script(stop_s=3.0))
    port = AllocatedSharedResources(ports=[PortMapping(label="p", value=8080, host_ip="10.0.0.1")])
    holds = AllocatedResources(tasks={}, shared=port)
    old = allocation(number=1, allocated_resources=holds)
    new = allocation(number=2, allocated_resources=holds)
    free = allocation(number=3)
    async with world.running():
        world.servers.want(old)
        await world.servers.until(lambda: world.servers.status(old.id) == "running")
        world.servers.change(old.id, desired_status="stop")
        world.servers.want(new)
        world.servers.want(free)
        await world.servers.until(lambda: world.servers.status(free.id) == "running")
        assert world.servers.status(old.id) == "running"
        assert world.servers.status(new.id) == "pending"
        await world.servers.until(lambda: world.servers.status(new.id) == "running")
        assert world.servers.status(old.id) == "complete"


async def test_a_disconnected_agent_follows_the_disconnect_policy() -> None:
    world = World()
    disconnect = DisconnectStrategy(stop_on_client_after=30 * SECOND)
    fenced = allocation(task("alone"), number=1, group={"disconnect": disconnect})
    free = allocation(task("free"), number=2)
    async with world.running():
        world.servers.want(fenced)
        world.servers.want(free)
        await world.servers.until(lambda: world.driver.live() == ["alone", "free"])
        await world.servers.until(lambda: len(world.servers.heartbeats) > 10, within_s=300)
        assert world.driver.live() == ["alone", "free"]
        world.servers.stop(up=False)
        await world.servers.until(lambda: world.driver.live() == ["free"])
        world.servers.stop(up=True)
        await world.servers.until(lambda: world.servers.status(fenced.id) == "complete")
        events = world.servers.reported[fenced.id].task_states["alone"].events
        assert any(
            event.display_message.startswith("The allocation's lease expired") for event in events
        )


async def test_an_allocation_becomes_healthy_after_min_healthy_time() -> None:
    world = World()
    alloc = allocation(group={"update": update_block(10, 60)}, deployment_id="d1")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        assert world.servers.reported[alloc.id].deployment_status is None
        await world.servers.until(
            lambda: world.servers.reported[alloc.id].deployment_status is not None
        )
        status = world.servers.reported[alloc.id].deployment_status
        assert status is not None
        assert status.healthy is True
        # Health is reevaluated after an in-place update for a new deployment.
        world.servers.change(alloc.id, deployment_id="d2")
        await world.servers.until(
            lambda: (
                world.servers.reports[-1].deployment_id == "d2"
                and world.servers.reports[-1].deployment_status is not None
            )
        )
    assert world.driver.started == ["task"]


async def test_a_failing_canary_is_immediately_unhealthy_and_remains_a_canary() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=1.0, exit_code=1))
    alloc = allocation(
        group={"update": update_block(10, 60)},
        deployment_id="d1",
        deployment_status=AllocDeploymentStatus(canary=True),
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
        status = world.servers.reported[alloc.id].deployment_status
    assert status is not None
    assert status.healthy is False
    assert status.canary


async def test_an_allocation_that_keeps_restarting_is_unhealthy_at_the_deadline() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=2.0, exit_code=1))
    alloc = allocation(
        task(attempts=100), group={"update": update_block(10, 30)}, deployment_id="d1"
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (
                alloc.id in world.servers.reported
                and world.servers.reported[alloc.id].deployment_status is not None
            )
        )
        status = world.servers.reported[alloc.id].deployment_status
    assert status is not None
    assert status.healthy is False


async def test_allocation_updates_are_batched() -> None:
    world = World()
    allocs = [allocation(number=n) for n in range(1, 41)]
    async with world.running():
        for alloc in allocs:
            world.servers.want(alloc)
        await world.servers.until(
            lambda: all(world.servers.status(a.id) == "running" for a in allocs)
        )
    assert max(world.servers.batches) >= 20


async def test_an_ephemeral_agent_stops_its_workloads_on_exit() -> None:
    world = World()
    alloc = allocation()
    async with world.running(destroy_on_exit=True):
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
    assert world.driver.live() == []
    assert world.driver.processes == {}
    assert await world.state.allocs() == []


async def test_stopping_an_unknown_allocation_is_acknowledged() -> None:
    world = World()
    alloc = allocation(desired_status="stop")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
    assert world.driver.started == []


async def test_a_job_without_the_group_fails_its_allocation_and_nothing_else() -> None:
    world = World()
    broken = msgspec.structs.replace(allocation(number=1), task_group="other")
    healthy = allocation(number=2)
    async with world.running():
        world.servers.want(broken)
        world.servers.want(healthy)
        await world.servers.until(lambda: world.servers.status(broken.id) == "failed")
        await world.servers.until(lambda: world.servers.status(healthy.id) == "running")


async def test_a_reconnected_node_reports_the_status_of_unknown_allocations() -> None:
    world = World()
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.reports.clear()
        world.servers.change(alloc.id, client_status="unknown")
        await world.servers.until(
            lambda: any("Reconnected" in kinds(report) for report in world.servers.reports)
        )
    assert world.servers.status(alloc.id) == "running"


async def test_a_node_that_servers_consider_disconnected_sends_a_heartbeat_immediately():
    world = World()
    world.servers.ttl_ns = 600 * SECOND
    alloc = allocation()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        count = len(world.servers.heartbeats)
        world.servers.change(alloc.id, client_status="unknown")
        await world.servers.until(lambda: len(world.servers.heartbeats) > count, within_s=1)


async def test_no_shutdown_delay_skips_a_delay_that_has_begun() -> None:
    world = World()
    alloc = allocation(task(shutdown_delay=100 * SECOND))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "running")
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(
            lambda: "Waiting for shutdown delay" in kinds(world.servers.reported[alloc.id])
        )
        assert world.driver.live() == ["task"]
        world.servers.change(alloc.id, desired_transition=DesiredTransition(no_shutdown_delay=True))
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete", within_s=20)


async def test_excess_terminal_allocations_are_garbage_collected() -> None:
    world = World()
    world.driver.script("task", Script(runs_s=0.5))
    async with world.running(garbage=GarbageLimits(max_allocs=3, interval_s=10.0)) as agent:
        for number in range(1, 9):
            world.servers.want(allocation(number=number, kind="batch"))
        await world.servers.until(lambda: len(agent.sync.runners) == 3)
        kept = sorted(agent.sync.runners)
    # Servers still list all of them; an agent that comes back does not run any again.
    async with world.running() as agent:
        await world.servers.until(lambda: agent.sync.restored.is_set())
        await world.servers.until(lambda: len(world.servers.heartbeats) > 3)
        assert sorted(agent.sync.runners) == kept
    assert len(world.driver.started) == 8


async def test_the_same_world_replays_to_the_same_reports() -> None:
    async def run_lifecycle() -> list[tuple[str, str, list[str]]]:
        world = World()
        world.driver.script("task", Script(runs_s=3.0, exit_code=1))
        async with world.running():
            for number in range(1, 6):
                world.servers.want(allocation(task(attempts=2), number=number))
            await world.servers.until(
                lambda: [a.client_status for a in world.servers.reported.values()] == ["failed"] * 5
            )
        return [(a.id, a.client_status, kinds(a)) for a in world.servers.reports]

    assert await run_lifecycle() == await run_lifecycle()


async def test_the_mock_driver_serves_an_agent_on_virtual_time() -> None:
    world = World()
    alloc = allocation(
        msgspec.structs.replace(
            task(attempts=1), driver="mock_driver", config={"run_for": "5s", "exit_code": 2}
        )
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
    states = world.servers.reported[alloc.id].task_states
    assert states is not None
    assert states["task"].restarts == 1
