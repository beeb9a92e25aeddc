"""Service registration and health checks in a full agent."""

import asyncio
from typing import Any

import msgspec
import pytest

from nomadpy.agent.agent import Agent
from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.services.check_rules import CheckSpec, Outcome
from nomadpy.agent.services.probes import Probes
from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus
from nomadpy.models.jobs.job import UpdateStrategy
from nomadpy.models.jobs.resources import AllocatedSharedResources, PortMapping
from nomadpy.models.jobs.service import CheckRestart, Service, ServiceCheck, ServiceRegistration
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.models.network.service_tags import FAILOVER_TAG
from nomadpy.simulator.real_agents.scripted_tasks import Script
from tests.support.agent.agent_world import SECOND, World, allocation, kinds, task


def check(name: str = "alive", **kwargs: Any) -> ServiceCheck:
    fields = {"type": "tcp", "interval": 10 * SECOND, "timeout": SECOND, **kwargs}
    return ServiceCheck(name=name, **fields)


def service(name: str = "web", **kwargs: Any) -> Service:
    return Service(**{"name": name, "port_label": "http", "provider": "nomad", **kwargs})


def placed(*tasks: Any, **kwargs: Any) -> Allocation:
    """An allocation with the port http."""
    alloc = allocation(*tasks, **kwargs)
    ports = [PortMapping(label="http", value=21000, to=80, host_ip="10.0.0.9")]
    assert alloc.allocated_resources is not None
    return msgspec.structs.replace(
        alloc,
        allocated_resources=msgspec.structs.replace(
            alloc.allocated_resources, shared=AllocatedSharedResources(ports=ports)
        ),
    )


def with_services(alloc: Allocation, *services: Service) -> dict[str, Any]:
    """Return the allocation fields that give its group these services."""
    assert alloc.job is not None
    assert alloc.job.task_groups is not None
    (group,) = alloc.job.task_groups
    group = msgspec.structs.replace(group, services=list(services))
    return {"job": msgspec.structs.replace(alloc.job, task_groups=[group])}


def rows(world: World) -> dict[str, ServiceRegistration]:
    return {row.service_name: row for row in world.servers.services.values()}


class CheckResults:
    """Scripted check results, by check name."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.statuses: dict[str, str] = {}
        self.times: list[float] = []
        monkeypatch.setattr(Probes, "run", self._run)

    async def _run(self, spec: CheckSpec, script: Any) -> Outcome:
        self.times.append(asyncio.get_running_loop().time())
        status: Any = self.statuses.get(spec.definition.name, "success")
        return Outcome(status=status, output=f"{spec.address}:{spec.port}")


@pytest.fixture
def check_results(monkeypatch: pytest.MonkeyPatch) -> CheckResults:
    return CheckResults(monkeypatch)


async def test_services_appear_when_their_tasks_run_with_everything_interpolated() -> None:
    world = World()
    world.driver.script("app", Script(start_s=30.0))
    alloc = placed(
        task("app", services=[service("${NOMAD_JOB_NAME}-app", tags=["${NOMAD_TASK_NAME}"])]),
        task("side", services=[service("side", port_label="9000")]),
        group={"services": [service("group", tags=["${node.datacenter}", "plain"])]},
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: "side" in rows(world))
        # The other main task is still starting.
        assert set(rows(world)) == {"side"}
        await world.servers.until(lambda: len(rows(world)) == 3)
    registered = rows(world)
    assert (registered["web-app"].tags, registered["group"].tags) == (["app"], ["dc1", "plain"])
    assert (registered["group"].address, registered["group"].port) == ("10.0.0.9", 21000)
    assert registered["group"].id == f"_nomad-task-{alloc.id}-group-g-group-http"
    assert registered["web-app"].id == f"_nomad-task-{alloc.id}-app-web-app-http"
    assert registered["side"].port == 9000


async def test_a_canary_has_its_own_tags_until_it_is_promoted() -> None:
    world = World()
    canary = AllocDeploymentStatus(canary=True)
    alloc = placed(
        group={"services": [service(tags=["live"], canary_tags=["canary"])]},
        deployment_status=canary,
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: rows(world))
        assert rows(world)["web"].tags == ["canary"]
        world.servers.change(alloc.id, deployment_status=AllocDeploymentStatus(canary=False))
        await world.servers.until(lambda: rows(world)["web"].tags == ["live"])


async def test_an_in_place_update_changes_the_registration() -> None:
    world = World()
    alloc = placed(group={"services": [service("old")]})
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: "old" in rows(world))
        world.servers.change(alloc.id, **with_services(alloc, service("new", tags=["v2"])))
        await world.servers.until(lambda: set(rows(world)) == {"new"})
        world.servers.change(alloc.id, **with_services(alloc))
        await world.servers.until(lambda: not rows(world))
        assert world.driver.started == ["task"]


async def test_a_service_is_deregistered_before_its_task_stops() -> None:
    world = World()
    alloc = placed(
        task(services=[service("own")], shutdown_delay=5 * SECOND),
        group={"services": [service()], "shutdown_delay": 5 * SECOND},
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: len(rows(world)) == 2)
        world.servers.change(alloc.id, desired_status="stop")
        await world.servers.until(lambda: not rows(world))
        await asyncio.sleep(8.0)
        assert world.driver.live() == ["task"]
        await world.servers.until(lambda: world.servers.status(alloc.id) == "complete")
        assert rows(world) == {}


async def test_a_stop_does_not_wait_for_unreachable_servers() -> None:
    world = World()
    alloc = placed(group={"services": [service()]})
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: rows(world))
        world.servers.stop(False)
        started_at = asyncio.get_running_loop().time()
        agent.sync.runner(alloc.id).stop()
        await agent.sync.runner(alloc.id).finished.wait()
        assert 4 < asyncio.get_running_loop().time() - started_at < 6


@pytest.mark.parametrize("requester", ["task", "", "template"])
async def test_a_restart_withdraws_services_and_waits_for_the_groups_delay(requester) -> None:
    world = World()
    group = {"services": [service()], "shutdown_delay": 12 * SECOND}
    alloc = placed(task(services=[service("own")]), group=group)

    def statuses():
        return {name: row.status for name, row in rows(world).items()}

    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: len(rows(world)) == 2)
        runner = agent.sync.runner(alloc.id)
        if requester == "template":
            runner.task("task").hooked.restart("Template changed")
        else:
            await runner.restart(requester)
        await asyncio.sleep(11)
        assert statuses() == ({"web": "pending"} if requester == "template" else {})
        assert "stop task" not in world.driver.calls
        await world.servers.until(lambda: statuses() == {"web": "", "own": ""}, within_s=3)


async def test_lost_registrations_are_resent() -> None:
    world = World()
    alloc = placed(group={"services": [service()]})
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: rows(world))
        world.servers.lose_services()
        await world.servers.until(lambda: rows(world), within_s=15.0)


@pytest.mark.parametrize("away_s", [0.0, 100.0])
async def test_services_of_running_tasks_outlive_their_agent(away_s: float) -> None:
    world = World()
    alloc = placed(
        task("one", services=[service("one")]),
        task("two", services=[service("two")]),
        group={"services": [service()]},
    )
    stale = ServiceRegistration(id="_old", service_name="old", alloc_id="ended long ago")
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: len(rows(world)) == 3)
    before = rows(world)
    await asyncio.sleep(away_s)
    assert rows(world) == before
    world.servers.services["_old"] = stale
    async with world.running():
        seen: set[frozenset[str]] = set()

        def poll() -> bool:
            seen.add(frozenset(rows(world)))
            return "old" not in rows(world)

        await world.servers.until(poll)
    assert rows(world) == before
    assert all(names >= set(before) for names in seen)


async def test_a_service_with_an_unusable_address_is_skipped_with_the_reason() -> None:
    world = World()
    alloc = placed(group={"services": [service("bad", address_mode="driver"), service()]})
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: "web" in rows(world))
        await world.servers.until(
            lambda: (
                alloc.id in world.servers.reported
                and "Task hook message" in kinds(world.servers.reported[alloc.id])
            )
        )
    assert set(rows(world)) == {"web"}


async def test_a_driver_advertised_address_is_registered() -> None:
    world = World()
    world.driver.network = DriverNetwork(ip="172.17.0.2", auto_advertise=True, ports={"http": 80})
    async with world.running():
        world.servers.want(placed(task(services=[service()])))
        await world.servers.until(lambda: rows(world))
    assert (rows(world)["web"].address, rows(world)["web"].port) == ("172.17.0.2", 80)


# -- checks -----------------------------------------------------------------------------------------------


async def statuses(agent: Agent, alloc: Allocation) -> dict[str, str]:
    return {s.check: s.status for s in agent.services.statuses(alloc.id).values()}


async def test_a_failing_service_stays_in_the_list_with_its_status(
    check_results: CheckResults,
) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    alloc = placed(group={"services": [service(checks=[check()])]})
    async with world.running() as agent:
        world.servers.want(alloc)
        await world.servers.until(lambda: rows(world) and rows(world)["web"].status == "failure")
        (result,) = agent.services.statuses(alloc.id).values()
        assert (result.service, result.group, result.output) == (
            "web",
            "web.g[0]",
            "10.0.0.9:21000",
        )
        check_results.statuses["alive"] = "success"
        await world.servers.until(lambda: rows(world)["web"].status == "")


async def test_check_failures_are_reported_only_if_they_outlast_startup(
    check_results: CheckResults,
) -> None:
    for seconds, is_reported in ((2.0, False), (12.0, True)):
        world = World()
        check_results.statuses["alive"] = "failure"
        alloc = placed(group={"services": [service(checks=[check()])]})
        async with world.running():
            world.servers.want(alloc)
            await world.servers.until(lambda world=world: bool(rows(world)))
            await asyncio.sleep(seconds)
            check_results.statuses["alive"] = "success"
            await asyncio.sleep(20.0)
            states = world.servers.reported[alloc.id].task_states or {}
            assert ("alive" in str(states["task"].events)) is is_reported


async def test_a_deployment_waits_for_checks(check_results: CheckResults) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    rule = UpdateStrategy(
        health_check="checks", min_healthy_time=5 * SECOND, healthy_deadline=300 * SECOND
    )
    services = [service(checks=[check(), check("optional", on_update="ignore")])]
    alloc = placed(deployment_id="d1", group={"services": services, "update": rule})

    def health() -> bool | None:
        reported = world.servers.reported.get(alloc.id)
        status = reported.deployment_status if reported is not None else None
        return None if status is None else status.healthy

    async with world.running():
        world.servers.want(alloc)
        check_results.statuses["optional"] = "failure"
        await asyncio.sleep(100.0)
        assert health() is None
        check_results.statuses["alive"] = "success"
        await world.servers.until(lambda: health() is True, within_s=30.0)


async def test_a_check_that_never_passes_fails_the_deployment_by_name(
    check_results: CheckResults,
) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    rule = UpdateStrategy(
        health_check="checks", min_healthy_time=SECOND, healthy_deadline=30 * SECOND
    )
    alloc = placed(
        deployment_id="d1", group={"services": [service(checks=[check()])], "update": rule}
    )
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(
            lambda: (
                "Alloc Unhealthy" in kinds(world.servers.reported[alloc.id])
                if alloc.id in world.servers.reported
                else False
            )
        )
    events = (world.servers.reported[alloc.id].task_states or {})["task"].events or []
    assert 'Check "alive"' in str(events)
    assert "has not passed yet" in str(events)
    assert "is failing" not in str(events)


@pytest.mark.parametrize(("tags", "count"), [([FAILOVER_TAG], 2), ([], 1)])
async def test_every_failover_is_a_task_event_but_a_flapping_check_is_reported_once(
    check_results: CheckResults, tags: list[str], count: int
) -> None:
    world, name = World(), "no recent failover"
    alloc = placed(group={"services": [service(tags=tags, checks=[check(name)])]})
    async with world.running():
        world.servers.want(alloc)
        for status in ("success", "failure", "success", "failure"):
            check_results.statuses[name] = status
            await asyncio.sleep(120)
    events = (world.servers.reported[alloc.id].task_states or {})["task"].events or []
    messages = [text for text in map(str, events) if name in text]
    assert sum("passes again" not in text for text in messages) == count
    assert sum("passes again" in text for text in messages) == 1


async def test_check_restart_restarts_within_the_policy_and_then_fails(
    check_results: CheckResults,
) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    rule = CheckRestart(limit=3, grace=20 * SECOND)
    alloc = placed(
        task(attempts=1, services=[service(checks=[check(check_restart=rule)])]),
    )
    async with world.running():
        world.servers.want(alloc)
        started_at = asyncio.get_running_loop().time()
        await world.servers.until(lambda: len(world.driver.started) == 2)
        # A grace of 20 s, then three failures 10 s apart.
        assert 38 < asyncio.get_running_loop().time() - started_at < 60
        await world.servers.until(lambda: world.servers.status(alloc.id) == "failed")
        assert "Restart Signaled" in kinds(world.servers.reported[alloc.id])


async def test_a_check_with_a_long_interval_passes_soon_after_a_slow_start(
    check_results: CheckResults,
) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    rare = check(interval=1200 * SECOND, check_restart=CheckRestart(limit=2))
    alloc = placed(task(services=[service(checks=[rare])]))
    async with world.running() as agent:
        world.servers.want(alloc)
        await asyncio.sleep(40.0)
        check_results.statuses.clear()
        await asyncio.sleep(15.0)
        assert await statuses(agent, alloc) == {"alive": "success"}
        # The earlier failures did not count, and the regular interval now applies.
        assert world.driver.started == ["task"]
        check_results.times.clear()
        await asyncio.sleep(1500.0)
        assert len(check_results.times) == 1


@pytest.mark.parametrize("startup_s", [0.6, 3.0])
async def test_a_check_passes_within_a_fraction_of_the_startup_time(check_results, startup_s):
    world = World()
    check_results.statuses["alive"] = "failure"
    alloc = placed(task(services=[service(checks=[check(interval=10 * SECOND)])]))
    async with world.running() as agent:
        world.servers.want(alloc)
        await asyncio.sleep(startup_s)
        check_results.statuses.clear()
        await asyncio.sleep(startup_s / 3)
        assert await statuses(agent, alloc) == {"alive": "success"}


async def test_a_check_that_never_passes_returns_to_its_interval(
    check_results: CheckResults,
) -> None:
    world = World()
    check_results.statuses["alive"] = "failure"
    async with world.running():
        world.servers.want(placed(task(services=[service(checks=[check(interval=60 * SECOND)])])))
        await asyncio.sleep(300.0)
        assert len(check_results.times) < 45
        check_results.times.clear()
        await asyncio.sleep(600.0)
        assert len(check_results.times) <= 11


@pytest.mark.slow
async def test_thousands_of_checks_do_not_run_at_the_same_moment(
    check_results: CheckResults,
) -> None:
    world = World()
    checks = [check(f"c{n}") for n in range(1000)]
    alloc = placed(group={"services": [service(checks=checks)]})
    async with world.running():
        world.servers.want(alloc)
        await asyncio.sleep(5.0)
    check_results.times.clear()
    async with world.running():
        await asyncio.sleep(60.0)
    first = check_results.times[0]
    counts = [
        sum(t // 1 == second for t in check_results.times)
        for second in range(int(first) + 2, int(first) + 50)
    ]
    assert len(check_results.times) > 5000
    assert max(counts) < 200


async def test_a_task_restart_resets_the_group_checks_grace_period(
    check_results: CheckResults,
) -> None:
    world = World()
    rule = CheckRestart(limit=1, grace=60 * SECOND)
    alloc = placed(
        task(attempts=5), group={"services": [service(checks=[check(check_restart=rule)])]}
    )
    async with world.running():
        world.servers.want(alloc)
        await asyncio.sleep(100)
        check_results.statuses["alive"] = "failure"
        await world.servers.until(lambda: len(world.driver.started) == 2)
        await asyncio.sleep(55)
        assert len(world.driver.started) == 2
        await world.servers.until(lambda: len(world.driver.started) == 3)


async def test_group_checks_count_no_failures_while_the_task_waits_to_restart(
    check_results: CheckResults,
) -> None:
    world = World()
    rule = CheckRestart(limit=1, grace=30 * SECOND)
    policy = RestartPolicy(attempts=5, interval=3600 * SECOND, delay=100 * SECOND, mode="fail")
    slow = msgspec.structs.replace(task(), restart_policy=policy)
    alloc = placed(slow, group={"services": [service(checks=[check(check_restart=rule)])]})
    check_results.statuses["alive"] = "failure"
    async with world.running():
        world.servers.want(alloc)
        await asyncio.sleep(60)
        while len(world.driver.started) < 2:
            await asyncio.sleep(1)
        await asyncio.sleep(25)
        assert kinds(world.servers.reported[alloc.id])[-1] == "Started"


async def test_a_canary_reports_its_consul_fields_and_each_checks_status(
    check_results: CheckResults,
) -> None:
    world = World()
    web = service(
        provider="consul",
        meta={"track": "stable"},
        canary_meta={"track": "canary-${NOMAD_TASK_NAME}"},
        tagged_addresses={"wan": "1.2.3.4:80", "x": "5.6.7.8", "six": "fd00::1"},
        checks=[check(failures_before_warning=1, failures_before_critical=3)],
    )
    alloc = placed(task("app", services=[web]))
    canary = msgspec.structs.replace(alloc, deployment_status=AllocDeploymentStatus(canary=True))

    async def until_status(status: str) -> Any:
        def details() -> Any:
            return getattr(rows(world).get("web"), "details", None)

        await world.servers.until(lambda: details() and details().checks[0].status == status)
        return details()

    async with world.running():
        world.servers.want(canary)
        details = await until_status("passing")
        check_results.statuses["alive"] = "failure"
        await until_status("warning")
        await until_status("critical")
    assert details.meta == {"track": "canary-app"}
    # As in Nomad, an address without a port gets the service's.
    assert {
        tag: (tagged.address, tagged.port) for tag, tagged in details.tagged_addresses.items()
    } == {
        "wan": ("1.2.3.4", 80),
        "x": ("5.6.7.8", 21000),
        "six": ("fd00::1", 21000),
    }


async def test_a_group_service_prefers_the_group_meta_to_the_task_meta() -> None:
    tags = [f"${{NOMAD_META_{key}}}" for key in "abcd"]
    alloc = placed(
        task(meta=dict.fromkeys("abc", "task"), services=[service("own", tags=tags[:3])]),
        group={"meta": {"a": "group", "d": "${NOMAD_META_a}"}, "services": [service(tags=tags)]},
        job={"meta": dict.fromkeys("ab", "job")},
    )
    world = World()
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: len(rows(world)) == 2)
        assert rows(world)["web"].tags == ["group", "job", "task", "group"]
        assert rows(world)["own"].tags == ["task"] * 3
