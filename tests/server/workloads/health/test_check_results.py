"""Servers act on the check results in task events, and store the settings of imported checks."""

import asyncio
import itertools

import pytest

from nomadpy.agent.runner import events
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.calls import ServiceReport
from nomadpy.models.consul.catalog import CheckState, ServiceDetails
from nomadpy.models.jobs.service import ReportedService
from nomadpy.rpc.methods import jobs, service_registrations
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
    return job(count=1, group={"Services": [{"Name": "web", "Checks": [check | settings]}]})


async def deploy(world, node):
    await world.register(job(count=1, Update=rolling(AutoRevert=True, HealthCheck="checks")))
    await world.settled()
    await world.sync_until([node], lambda: world.state.job("default", "web").stable)


@pytest.mark.parametrize(
    ("reason", "version"), [("used up its retries", 2), ("not passing by healthy_deadline", 1)]
)
async def test_only_exhausted_retries_roll_back_before_the_progress_deadline(reason, version):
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


async def test_invalid_check_settings_are_rejected():
    async with running() as world:
        with pytest.raises(ValidationError, match=r"(?s)start_period cannot.*cannot be combined"):
            await world.register(
                checked_job(StartPeriod=-1, FailDeployment=True, OnUpdate="ignore")
            )
        for field in ("StartPeriod", "InitialDelay"):
            with pytest.raises(ValidationError, match="longer than 8760h, but is 8761h"):
                await world.register(checked_job(**{field: 8761 * 3600 * SECOND}))


@pytest.mark.parametrize(
    ("settings", "replaced"),
    [
        ({"Strict": True, "Command": "typo"}, True),
        ({"Strict": True, "StartPeriod": SECOND, "Interval": 2 * SECOND}, False),
        ({"Command": "typo"}, False),
    ],
)
async def test_only_a_strict_check_with_a_new_probe_replaces_allocations(settings, replaced):
    async with running() as world:
        node = await world.node()
        placed = []
        for spec in (checked_job(), checked_job(**settings)):
            await world.register(spec)
            await world.settled()
            await node.obey()
            placed.append({alloc.id for alloc in node.wanted()})
        assert (placed[0] != placed[1]) == replaced


@pytest.mark.parametrize(
    ("strict", "ran_s", "status", "expected"),
    [
        (True, 90, "", "healthy"),
        (True, 90, "pending", "failing"),
        (True, 5, "", "failing"),
        (False, 90, "", "failing"),
    ],
)
async def test_strict_checks_end_one_crash_but_not_a_crash_loop(strict, ran_s, status, expected):
    async with running() as world:
        node = await world.node()
        await world.register(checked_job(Strict=strict))
        await world.settled()
        await node.obey()
        await asyncio.sleep(2)
        (alloc,) = node.wanted()
        row = ReportedService(
            id=f"_nomad-task-{alloc.id}-web",
            service_name="web",
            namespace="default",
            alloc_id=alloc.id,
            status=status,
        )
        report = ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services={alloc.id: [row]}
        )
        await world.call(service_registrations.REPORT, report)
        now = world.leader.server.core.clock.now_ns()
        history = [
            events.started(now - ran_s * SECOND),
            TaskEvent(type="Terminated", time=now - 2, exit_code=1),
            TaskEvent(type="Restarting", time=now - 1, restart_reason="Restart within policy"),
            events.started(now),
        ]
        state = TaskState(
            state="running", restarts=1, started_at=gotime.from_ns(now), events=history
        )
        await node.report(alloc, tasks={"task": state})
        assert (await world.get(jobs.HEALTH, "web"))["State"] == expected


async def test_a_working_job_whose_update_waits_for_a_migration_is_deploying():
    async with running() as world:
        await deploy(world, await world.node())
        await world.register(job("migrate", Type="batch", Update=None))
        await world.register(
            job(count=1, Meta={"v": "1"}, DependsOn=[{"Job": "migrate", "Condition": "complete"}])
        )
        await world.settled()
        health = await world.get(jobs.HEALTH, "web")
        assert (health["State"], "migrate" in health["Reason"]) == ("deploying", True)


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ("any", ["healthy", "healthy", "failing"]),
        ("warn", ["healthy", "degraded", "degraded"]),
        ("ignore", ["healthy", "healthy", "healthy"]),
    ],
)
async def test_a_tag_sets_what_zero_one_and_all_failing_instances_mean(mode, expected):
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2, Update=rolling()))
        await world.settled()
        await world.sync_until([node], lambda: world.state.job("default", "web").stable)
        for failing, check in itertools.product(range(3), ("lag", "archiving")):
            services = {
                alloc.id: [
                    ReportedService(
                        id=f"_nomad-task-{alloc.id}-db",
                        service_name="db",
                        namespace="default",
                        alloc_id=alloc.id,
                        tags=[f"nomadpy.health={mode}"],
                        status="failure" if index < failing else "",
                        details=ServiceDetails(checks=[CheckState(id=check, name=check)]),
                    )
                ]
                for index, alloc in enumerate(node.wanted())
            }
            report = ServiceReport(
                node_id=node.id, secret_id=node.node.secret_id, services=services
            )
            await world.call(service_registrations.REPORT, report)
            health = await world.get(jobs.HEALTH, "web")
            assert health["State"] == expected[failing]
            assert (f'the check "{check}"' in health["Reason"]) == (health["State"] != "healthy")


async def test_an_outage_leads_the_reason_of_a_job_that_also_fails_other_checks():
    async with running() as world:
        node = await world.node()
        await world.register(job(Update=rolling()))
        await world.sync_until([node], lambda: world.state.job("default", "web").stable)
        (alloc,) = node.wanted()
        owner = {"namespace": "default", "alloc_id": alloc.id, "status": "failure"}
        rows = [
            ReportedService(
                id=f"_nomad-task-{alloc.id}-{name}", service_name=name, tags=tags, **owner
            )
            for name, tags in (("db", ["nomadpy.health=any"]), ("member", []))
        ]
        report = ServiceReport(
            node_id=node.id, secret_id=node.node.secret_id, services={alloc.id: rows}
        )
        await world.call(service_registrations.REPORT, report)
        outage, other = (await world.get(jobs.HEALTH, "web"))["Reason"].split("; ")
        assert outage.startswith('no instance of service "db"')
        assert '"member"' in other


@pytest.mark.parametrize(
    ("status", "state", "reason"),
    [
        ("", "healthy", ""),
        ("pending", "degraded", 'no instance of service "db" has passed its checks yet'),
        ("failure", "failing", "the database has no primary"),
    ],
)
async def test_a_database_is_healthy_only_while_a_member_passes_as_primary(status, state, reason):
    async with running() as world:
        node = await world.node()
        await world.register(job(count=2, Update=rolling(), Meta={"nomadpy_postgres": "db-1"}))
        await world.sync_until([node], lambda: world.state.job("default", "web").stable)
        row = {"service_name": "db", "namespace": "default", "tags": ["nomadpy.health=any"]}
        services = {
            alloc.id: [ReportedService(id=alloc.id, alloc_id=alloc.id, status=result, **row)]
            for alloc, result in zip(node.wanted(), (status, "failure"), strict=True)
        }
        report = ServiceReport(node_id=node.id, secret_id=node.node.secret_id, services=services)
        await world.call(service_registrations.REPORT, report)
        health = await world.get(jobs.HEALTH, "web")
        assert (health["State"], health["Reason"]) == (state, reason)
