"""Automatic canary promotion and rollback to the last stable version."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    TaskEvent,
    TaskState,
)
from nomadpy.models.calls import (
    DeploymentHealthWrite,
    DeploymentPromoteWrite,
    JobScale,
    NodeDrainWrite,
    NodeEligibilityWrite,
)
from nomadpy.models.gotime import from_ns, to_ns
from nomadpy.models.nodes.node import DrainSpec
from nomadpy.models.scheduling.deployment import Deployment, DeploymentState
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.rpc.methods import deployments, jobs, nodes
from nomadpy.server.workloads.deployments.progress import promotes_itself, review
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, rolling, running

NOW = 1_795_000_000 * SECOND
AUTO = {"AutoPromote": True, "AutoRevert": True, "Canary": 1}
NEVER = {"Attempts": 0, "Unlimited": False}


def latest(world: World) -> Deployment:
    deployment = world.state.latest_deployment("default", "web")
    assert deployment is not None
    return deployment


def deployment_for_version(world: World, version: int) -> Deployment | None:
    candidates = world.state.deployments_by_job("default", "web")
    return next((candidate for candidate in candidates if candidate.job_version == version), None)


def spec(style: str, count: int = 3, policy: Any = None, **update: Any) -> dict[str, Any]:
    strategy = rolling(**{**AUTO, **update})
    group = {"ReschedulePolicy": policy} if policy else {}
    return job("web", count=count, config={"style": style}, Update=strategy, group=group)


async def stable(world: World, node: FakeNode, spec: dict[str, Any]) -> None:
    await world.register(spec)
    await world.sync_until([node], lambda: latest(world).status == "successful")


async def sync_except(world: World, node: FakeNode, bad: str, condition: Any) -> None:
    """Make the node run every style except `bad`, which fails immediately."""
    for _ in range(400):
        if condition():
            return
        failing = [a for a in node.wanted() if a.client_status == "pending" and style_of(a) == bad]
        await node.report(*failing, status="failed", healthy=False)
        await node.obey()
        await asyncio.sleep(0.25)
    raise AssertionError(f"waited for {condition}: {latest(world)}")


def style_of(alloc: Allocation) -> str:
    assert alloc.job is not None
    (task,) = (alloc.job.task_groups or [])[0].tasks or []
    return str((task.config or {})["style"])


async def test_healthy_canaries_are_promoted_by_the_leader() -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("a"))
        await world.register(spec("b"))
        await world.until(lambda: latest(world).job_version == 1)
        assert (
            latest(world).status_description == "Deployment is running pending automatic promotion"
        )
        await world.sync_until([node], lambda: latest(world).status == "successful")
        assert [style_of(a) for a in node.wanted()] == ["b"] * 3


async def test_failed_deployment_reverts_to_the_last_stable_version() -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("good"))
        kept = {a.id for a in node.wanted()}
        await world.register(spec("bad", policy=NEVER))
        await sync_except(world, node, "bad", lambda: latest(world).job_version == 2)
        failed = deployment_for_version(world, 1)
        assert failed is not None
        assert failed.status == "failed"
        assert failed.status_description.endswith(" - rolling back to job version 0")
        await sync_except(world, node, "bad", lambda: latest(world).status == "successful")
        now = world.state.job("default", "web")
        assert now is not None
        assert (now.version, now.stable) == (2, True)
        assert {a.id for a in node.wanted()} == kept, "the old version was never stopped"


async def test_a_rollback_that_fails_does_not_roll_back_again() -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("good", policy=NEVER, Canary=0, AutoPromote=False))
        await world.register(spec("bad", policy=NEVER, Canary=0, AutoPromote=False))
        await sync_except(world, node, "bad", lambda: latest(world).job_version == 2)
        # The previously stable version now fails too.
        await sync_except(world, node, "good", lambda: latest(world).status == "failed")
        assert latest(world).status_description.endswith(
            " - not rolling back to stable job version 2 as current job has same specification"
        )
        await asyncio.sleep(600)
        current = world.state.job("default", "web")
        assert current is not None
        assert current.version == 2


async def test_description_reports_a_missing_stable_version() -> None:
    async with running() as world:
        await world.node()
        await world.register(spec("a", Canary=0, AutoPromote=False))
        await world.settled()
        response = await world.write(deployments.FAIL, latest(world).id)
        assert response["RevertedJobVersion"] is None
        assert latest(world).status_description == (
            "Deployment marked as failed - no stable job version to auto revert to"
        )


@pytest.mark.parametrize("by_health", [False, True])
async def test_manual_failure_returns_the_rollback_version(
    by_health: bool,
) -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("a"))
        await world.register(spec("b", HealthCheck="manual"))
        await world.until(lambda: latest(world).job_version == 1 and len(node.wanted()) == 4)
        identity = latest(world).id
        if by_health:
            (canary,) = [a for a in node.wanted() if style_of(a) == "b"]
            call = DeploymentHealthWrite(deployment_id=identity, unhealthy=[canary.id])
            response = body(await world.call(deployments.SET_ALLOC_HEALTH, call))
            reason = "Failed due to unhealthy allocations"
        else:
            response = await world.write(deployments.FAIL, identity)
            reason = "Deployment marked as failed"
        assert response["RevertedJobVersion"] == 0
        finished = world.state.deployment(identity)
        assert finished is not None
        assert finished.status_description == f"{reason} - rolling back to job version 0"
        await world.sync_until([node], lambda: latest(world).status == "successful")
        assert [style_of(a) for a in node.wanted()] == ["a"] * 3


async def test_one_group_of_several_is_promoted_alone_and_the_rest_waits() -> None:
    def make_job(style: str) -> dict[str, Any]:
        single = job("web", count=1, config={"style": style}, Update=rolling(Canary=1))
        (group,) = single["TaskGroups"]
        single["TaskGroups"] = [{**group, "Name": name} for name in ("api", "ui")]
        return single

    async with running() as world:
        node = await world.node()
        await stable(world, node, make_job("a"))
        await world.register(make_job("b"))
        await world.sync_until(
            [node],
            lambda: (
                latest(world).job_version == 1
                and all(s.healthy_allocs == 1 for s in (latest(world).task_groups or {}).values())
            ),
        )
        call = DeploymentPromoteWrite(deployment_id=latest(world).id, groups=["api"])
        await world.call(deployments.PROMOTE, call)
        await world.sync_until([node], lambda: len(node.wanted()) == 3)
        assert sorted((a.task_group, style_of(a)) for a in node.wanted()) == [
            ("api", "b"),
            ("ui", "a"),
            ("ui", "b"),
        ]
        assert latest(world).status_description == (
            "Deployment is running but requires manual promotion"
        )
        call = DeploymentPromoteWrite(deployment_id=latest(world).id, groups=["ui"])
        await world.call(deployments.PROMOTE, call)
        await world.sync_until([node], lambda: latest(world).status == "successful")


# -- decisions -----------------------------------------------------------------------------------------------


def canary(name: str, *, healthy: bool | None = True, **fields: Any) -> Allocation:
    fields = {"client_status": "running", "desired_status": "run", **fields}
    status = AllocDeploymentStatus(healthy=healthy, canary=True)
    return Allocation(id=name, task_group="g", deployment_status=status, **fields)


def waiting(**fields: Any) -> DeploymentState:
    return DeploymentState(
        **{
            "auto_promote": True,
            "desired_canaries": 1,
            "desired_total": 3,
            "placed_canaries": ["a"],
            "healthy_allocs": 1,
            "progress_deadline": 60 * SECOND,
            "require_progress_by": from_ns(NOW - SECOND),
            **fields,
        }
    )


def test_groups_without_canaries_do_not_affect_promotion() -> None:
    both = Deployment(task_groups={"g": waiting(), "plain": DeploymentState(desired_total=1)})
    assert promotes_itself(both, {"g": [canary("a")]})
    assert not promotes_itself(both, {"g": [canary("a", healthy=None)]})
    by_hand = Deployment(task_groups={"g": waiting(), "h": waiting(auto_promote=False)})
    assert not promotes_itself(by_hand, {"g": [canary("a")], "h": [canary("a")]})


def test_replacement_of_a_healthy_canary_does_not_count_twice() -> None:
    state = waiting(desired_canaries=2, placed_canaries=["a", "b", "c"], healthy_allocs=2)
    deployment = Deployment(task_groups={"g": state})
    finished = canary("a", client_status="complete", desired_status="stop", modify_time=NOW)
    assert not promotes_itself(
        deployment, {"g": [finished, canary("b"), canary("c", healthy=None)]}
    )
    assert promotes_itself(deployment, {"g": [finished, canary("b"), canary("c")]})


def test_lost_canarys_replacement_gets_a_new_deadline() -> None:
    deployment = Deployment(
        status="running", task_groups={"g": waiting(placed_canaries=["a", "b"])}
    )
    finished = canary("a", client_status="lost", desired_status="stop", modify_time=NOW)
    fresh = canary("b", healthy=None)
    verdict = review(deployment, [finished, fresh], now_ns=NOW, seen=(1, 0))
    assert (verdict.fail, verdict.deadline_ns) == ("", NOW + 60 * SECOND)
    late = review(deployment, [finished, fresh], now_ns=NOW + 60 * SECOND, seen=(1, 0))
    assert late.fail == "Failed due to progress deadline"


def test_only_failed_groups_determine_the_rollback() -> None:
    late = DeploymentState(
        desired_total=1, progress_deadline=SECOND, require_progress_by=from_ns(NOW)
    )
    done = DeploymentState(desired_total=1, healthy_allocs=1, auto_revert=True)
    deployment = Deployment(status="running", task_groups={"late": late, "done": done})
    assert not review(deployment, now_ns=NOW, seen=(0, 0)).revert
    late = msgspec.structs.replace(late, auto_revert=True)
    deployment = Deployment(status="running", task_groups={"late": late, "done": done})
    assert review(deployment, now_ns=NOW, seen=(0, 0)).revert


# -- fetching ------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_pulling_an_image_does_not_use_up_the_deadline() -> None:
    async with running() as world:
        node = await world.node()
        await world.register(job(Update=rolling(ProgressDeadline=90 * SECOND)))
        await world.settled()
        (alloc,) = node.wanted()
        await asyncio.sleep(30)

        def pulls(*messages: str) -> dict[str, TaskState]:
            now = world.leader.server.core.clock.now_ns()
            events = [TaskEvent(type="Driver", time=now, driver_message=m) for m in messages]
            return {"task": TaskState(state="pending", events=events)}

        states = pulls("Downloading image web:2")
        await node.report(alloc, status="pending", tasks=states)
        await asyncio.sleep(600)
        assert latest(world).status == "running"
        before = to_ns((latest(world).task_groups or {})["group"].require_progress_by)
        await node.report(alloc, status="pending", tasks=pulls("Downloaded image web:2"))
        after = to_ns((latest(world).task_groups or {})["group"].require_progress_by)
        assert 599 * SECOND < after - before < 602 * SECOND
        # 30 of the 90 seconds were already used.
        await asyncio.sleep(55)
        assert latest(world).status == "running"
        await asyncio.sleep(10)
        assert latest(world).status == "failed"


# -- system jobs ---------------------------------------------------------------------------------------------


async def test_system_job_promotes_canaries_and_reverts_a_bad_version() -> None:
    def everywhere(style: str) -> dict[str, Any]:
        update = rolling(**{**AUTO, "Canary": 30}, ProgressDeadline=70 * SECOND)
        return job("web", Type="system", config={"style": style}, Update=update)

    async with running() as world:
        nodes = [await world.node(f"n{number}") for number in range(3)]

        async def sync_until(condition: Any) -> None:
            for _ in range(800):
                if condition():
                    return
                for node in nodes:
                    for alloc in node.wanted():
                        if alloc.client_status == "pending" and style_of(alloc) == "bad":
                            await node.report(alloc, status="failed", healthy=False)
                    await node.obey()
                bad = {n.id for n in nodes for a in n.wanted() if style_of(a) == "bad"}
                assert len(bad) <= 1, "one canary, and then nothing more"
                await asyncio.sleep(0.25)
            raise AssertionError(latest(world))

        await world.register(everywhere("a"))
        await world.settled()
        await sync_until(lambda: latest(world).status == "successful")
        await world.register(everywhere("b"))
        await world.settled()
        await sync_until(
            lambda: latest(world).job_version == 1 and latest(world).status == "successful"
        )
        await world.register(everywhere("bad"))
        await world.settled()
        await sync_until(
            lambda: latest(world).job_version == 3 and latest(world).status == "successful"
        )
        failed = deployment_for_version(world, 2)
        assert failed is not None
        assert failed.status_description.endswith("rolling back to job version 1")
        alive = [a for n in nodes for a in n.wanted() if a.client_status == "running"]
        assert [style_of(a) for a in alive] == ["b"] * 3


# -- problems reported in other orchestrators ------------------------------------------------------


async def test_revert_during_a_rollout_needs_no_canaries() -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("a", AutoPromote=False))
        await world.register(spec("b", AutoPromote=False))
        await world.sync_until(
            [node], lambda: latest(world).job_version == 1 and healthy(world) == 1
        )
        identity = latest(world).id
        await world.call(deployments.PROMOTE, DeploymentPromoteWrite(deployment_id=identity))
        await world.until(lambda: [style_of(a) for a in node.wanted()].count("b") == 2)
        await world.write(deployments.FAIL, identity)
        await world.sync_until(
            [node], lambda: latest(world).job_version == 2 and is_finished(world)
        )
        assert latest(world).status == "successful"
        assert [style_of(a) for a in node.wanted()] == ["a"] * 3


async def test_initially_blocked_canaries_are_still_promoted() -> None:
    def big(style: str) -> dict[str, Any]:
        return job("web", cpu=1500, config={"style": style}, Update=rolling(**AUTO))

    async with running() as world:
        node = await world.node()
        await stable(world, node, big("a"))
        await world.register(big("b"))
        await world.settled()
        assert latest(world).job_version == 1
        await asyncio.sleep(300)
        other = await world.node("n1")
        await world.sync_until([node, other], lambda: latest(world).status == "successful")
        assert [style_of(a) for a in (*node.wanted(), *other.wanted())] == ["b"]


async def test_draining_unready_canaries_does_not_break_the_deployment() -> None:
    async with running() as world:
        first = await world.node()
        await stable(world, first, spec("a", Canary=2))
        # The canaries fit only on another node.
        await world.call(
            nodes.ELIGIBILITY, NodeEligibilityWrite(node_id=first.id, eligibility="ineligible")
        )
        second = await world.node("n1")
        await world.register(spec("b", Canary=2))
        await world.until(lambda: len(second.wanted()) == 2)
        await second.report(*second.wanted(), status="running")
        third = await world.node("n2")
        drain = NodeDrainWrite(node_id=second.id, spec=DrainSpec(deadline=3600 * SECOND))
        await world.call(nodes.DRAIN, drain)
        await world.sync_until(
            [first, second, third], lambda: latest(world).job_version == 1 and is_finished(world)
        )
        assert latest(world).status == "successful"
        alive = [a for n in (first, second, third) for a in n.wanted()]
        assert [style_of(a) for a in alive] == ["b"] * 3


async def test_scaling_down_during_canaries_succeeds() -> None:
    async with running() as world:
        node = await world.node()
        await stable(world, node, spec("a", count=5))
        await world.register(spec("b", count=5))
        await world.until(lambda: latest(world).job_version == 1 and len(node.wanted()) == 6)
        await world.register(spec("b", count=2))
        await world.sync_until(
            [node], lambda: latest(world).job_version == 2 and is_finished(world)
        )
        assert latest(world).status == "successful"
        assert [style_of(a) for a in node.wanted()] == ["b"] * 2


def healthy(world: World) -> int:
    return sum(s.healthy_allocs for s in (latest(world).task_groups or {}).values())


def is_finished(world: World) -> bool:
    return latest(world).status not in DEPLOYMENT_ACTIVE


async def test_rollback_keeps_the_scaled_count() -> None:
    def scaled(style: str) -> dict[str, Any]:
        new_spec = spec(style, count=2, policy=NEVER, Canary=0, AutoPromote=False)
        new_spec["TaskGroups"][0]["Scaling"] = {"Min": 1, "Max": 5, "Enabled": True, "Policy": {}}
        return new_spec

    def count() -> int:
        current = world.state.job("default", "web")
        assert current is not None
        return (current.task_groups or [])[0].count

    async with running() as world:
        node = await world.node()
        await stable(world, node, scaled("a"))
        await world.call(jobs.SCALE, JobScale(job_id="web", group="group", count=4))
        await world.settled()
        await world.sync_until([node], lambda: latest(world).status == "successful")
        await world.register(scaled("b"))
        await world.until(lambda: latest(world).job_version == 2)
        await world.write(deployments.FAIL, latest(world).id)
        await world.sync_until(
            [node], lambda: latest(world).job_version == 3 and is_finished(world)
        )
        assert (latest(world).status, count()) == ("successful", 4)
        assert [style_of(a) for a in node.wanted()] == ["a"] * 4
