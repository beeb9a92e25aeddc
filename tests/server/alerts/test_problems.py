"""Cause each problem on simulated servers, and watch its alert appear and clear.

A scenario breaks something, yields, and repairs it. tests/drill/test_alert_kinds.py does the same on real hosts.
"""

import asyncio
import contextlib
import functools
import re
import time
from types import SimpleNamespace

import pytest

from nomadpy.cli.main import main
from nomadpy.cli.registry import find
from nomadpy.config.load import load_text
from nomadpy.daemon.diagnostics.alerts import HostChecks
from nomadpy.daemon.gauges.alerts import AlertGauges
from nomadpy.feature_state.images import IMAGES, ImagePush, ImageUpdate
from nomadpy.models import calls
from nomadpy.models.calls.services import IngressTraffic, ServiceTraffic
from nomadpy.models.cluster.alerts import KINDS
from nomadpy.models.cluster.backup_calls import TaskResult
from nomadpy.models.images import Blob, Image
from nomadpy.models.jobs.service import ReportedService
from nomadpy.models.network.overlay import PROBLEM_ATTRIBUTE, ClusterNetwork
from nomadpy.models.network.service_tags import ELECTED_TAG, FAILOVER_TAG
from nomadpy.models.nodes.dependencies import (
    ALLOCATIONS,
    FAILING,
    RESTARTED,
    DependencyFailure,
    attribute_of,
)
from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.models.nodes.volume_usage import USED_MB_ATTRIBUTE
from nomadpy.postgres import record
from nomadpy.rpc.methods import alerts as methods
from nomadpy.rpc.methods import (
    host_volumes,
    images,
    overlay,
    scaling,
    service_registrations,
    variables,
)
from nomadpy.runtime.metrics import Registry
from nomadpy.server.alerts import host_checks
from nomadpy.server.kernel.problems import SECOND
from nomadpy.server.kernel.settings import SnapshotSettings
from nomadpy.server.storage import growth
from nomadpy.state.engine.table import values
from nomadpy.state.tables import run_limits
from tests.support import waiting
from tests.support.server import release_site, release_world, run_world
from tests.support.server.alert_world import Outbox, advance_clocks, alerts, obey
from tests.support.server.backup_policy import SimulatedBucket, enable
from tests.support.server.routed_jobs import routed_job
from tests.support.server.run_fleet import ONE_RETRY, Fleet
from tests.support.server.run_world import work
from tests.support.server.server_world import job, rolling, running
from tests.support.server.volume_storage import storage
from tests.support.server.worker_world import worker_pool

DAILY = BackupPolicy(schedule="0 3 * * *")
NO_RETRY = {"ReschedulePolicy": {"Attempts": 0, "Unlimited": False}}


async def use(store, used_mb):
    (node,) = (host.node for host in store.nodes if host.offered)
    usage = {USED_MB_ATTRIBUTE.format(store.volume.id): str(used_mb)}
    await node.register(attributes=node.node.attributes | usage)


async def blocked_job(start, _):
    world = await start(running())
    await world.register(job())
    yield world
    await obey([await world.node()], 3)


async def degraded_job(start, _):
    world = await start(running())
    node = await world.node()
    await world.register(job(count=2, group=NO_RETRY))
    await obey([node], 3)
    await node.report(node.allocs()[0], status="failed")
    yield world
    await world.register(job(count=2, cpu=101))
    await obey([node], 60)


async def broken_node(start, _):
    world = await start(running())
    fleet = await Fleet.of(world, 3, broken={"n0"})
    await world.register(work(cpu=1000, group=ONE_RETRY))
    await fleet.finish(await fleet.submit(30))
    yield world
    fleet.broken.clear()
    await asyncio.sleep(120)
    await fleet.finish(await fleet.submit(6))


async def failover(start, _):
    world = await start(running())
    node = await world.node()
    await world.register(job())
    await obey([node], 3)
    (alloc,) = node.wanted()

    services = [ELECTED_TAG], [FAILOVER_TAG, "nomadpy.health=ignore"]

    async def report(*statuses):
        owner = {"namespace": "default", "alloc_id": alloc.id, "service_name": "db"}
        rows = [
            ReportedService(
                id=f"_nomad-task-{alloc.id}-{tags[0]}", tags=tags, status=status, **owner
            )
            for tags, status in zip(services, statuses, strict=True)
        ]
        proof = {"node_id": node.id, "secret_id": node.node.secret_id}
        request = calls.ServiceReport(services={alloc.id: rows}, **proof)
        await world.call(service_registrations.REPORT, request)

    await report("failure", "failure")
    await asyncio.sleep(20)
    assert not alerts(world, "job-failed-over"), "an instance that is down has not taken over"
    await report("", "failure")
    yield world
    await report("", "")


async def rolled_back_deployment(start, _):
    world = await start(running())
    node, update = await world.node(), rolling(AutoRevert=True)
    await world.register(job(Update=update))
    await obey([node], 5)
    await world.register(job(cpu=101, Update=update))
    await world.settled()
    await node.report(*node.wanted(), healthy=False)
    await obey([node], 10)
    yield world
    await world.register(job(cpu=102, Update=update))
    await obey([node], 5)


async def reverted_release(start, _):
    app = await start(release_world.stack())
    await app.up(release_world.migration(1), release_world.web(1, needs="migrate"))
    await app.up(release_world.migration(2, fails=True), release_world.web(2, needs="migrate"))
    yield app.world
    await app.up(release_world.migration(3), release_world.web(3, needs="migrate"))


async def slow_release(start, _):
    site = await start(release_site.site())
    await site.up(release_site.web(1))
    await asyncio.sleep(15)
    await site.up(release_site.web(2, "slow"))
    await asyncio.sleep(40)
    site.has_visitors = False
    yield site.app.world
    await site.up(release_site.web(3))


async def unproven_release(start, _):
    site = await start(release_site.site())
    await site.up(release_site.web(1))
    await site.up(release_site.web(2))
    site.has_visitors = False
    site.outage_until_s = site.now_s + 900
    yield site.app.world
    site.outage_until_s = 0
    await site.up(release_site.web(3), ignore_requests=True)


async def _periodic(start):
    world = await start(running())
    node = await world.node()
    await world.register(
        job(
            Type="batch",
            Update=None,
            group=NO_RETRY,
            Periodic={"Spec": "*/2 * * * *", "ProhibitOverlap": True},
        )
    )
    await world.until(node.allocs, seconds=150)
    await node.obey()
    return world, node


async def failed_run(start, _):
    world, node = await _periodic(start)
    await node.report(*node.allocs(), status="failed")
    yield world
    pending = await world.until(
        lambda: [a for a in node.allocs() if a.client_status == "pending"], seconds=150
    )
    await node.report(*pending, status="complete")


async def stuck_run(start, _):
    world, node = await _periodic(start)
    advance_clocks(world, 600)
    yield world
    await node.report(*node.allocs(), status="complete")


async def lost_node(start, _):
    world = await start(running())
    node = await world.node()
    await node.heartbeat("down")
    yield world
    await node.register()


async def lost_server(start, _):
    world = await start(running(3))
    server = next(server for server in world.servers if server is not world.leading)
    await server.crash(power=True)
    yield world
    await server.start()


async def _checked_host(start, settings):
    """Run the agent's real checks for the server, with a clock of their own."""
    world = await start(running(form=False))
    await world.cluster.start()
    server, clock = world.servers[0].process.server, world.cluster.clock_of("other")
    config = load_text(settings, flags={"server": True})
    server.router.register(methods.CHECK_SERVER, HostChecks(config, clock).handle)
    server.alerts.polls_hosts = True
    await world.has_leader()
    return world, clock


async def skewed_clock(start, test):
    world, clock = await _checked_host(start, f'data_dir = "{test.path}"')
    clock.skew_ns += 40 * SECOND
    yield world
    clock.skew_ns -= 40 * SECOND


async def expiring_agent_certificate(start, test):
    for line in ("tls ca create", "tls cert create -server -days 100"):
        assert main(line.split()) == 0
    files = {
        "ca_file": "nomad-agent-ca",
        "cert_file": "global-server-nomad",
        "key_file": "global-server-nomad-key",
    }
    tls = "\n".join(f'{name} = "{test.path / file}.pem"' for name, file in files.items())
    world, clock = await _checked_host(
        start, f'data_dir = "{test.path}"\ntls {{\nrpc = true\n{tls}\n}}'
    )
    clock.skew_ns += time.time_ns() - clock.now_ns() + 95 * 86_400 * SECOND
    yield world
    for file in test.path.glob("global-*"):
        file.unlink()
    assert main("tls cert create -server -days 365".split()) == 0


async def node_without_tunnel(start, _):
    world = await start(running())
    await world.call(
        overlay.CONFIGURE, calls.ClusterNetworkWrite(config=ClusterNetwork(enabled=True))
    )
    await world.node("n1")
    node = await world.node()
    attributes = node.node.attributes
    await node.register(attributes=attributes | {PROBLEM_ATTRIBUTE: "no WireGuard"})
    yield world
    await node.register(attributes=attributes)


async def failing_dependency(start, _, stage=FAILING):
    world = await start(running())
    node = await world.node()
    attributes = node.node.attributes
    failure = DependencyFailure(
        name="haproxy", stage=stage, summary="HAProxy exited", fix="Run `nomadpy doctor`."
    )
    await node.register(attributes=attributes | attribute_of([failure]))
    yield world
    await node.register(attributes=attributes)


async def stuck_server_disk(start, _):
    world = await start(running(3))
    follower = world.followers[0].server
    node = await world.node(follower.core.settings.name, status="down")
    failure = DependencyFailure(
        name="disk", stage=FAILING, summary="the disk is stuck", fix="Run `nomadpy doctor`."
    )
    (report,) = attribute_of([failure]).values()
    follower.members.failing_dependencies = lambda: report
    yield world
    follower.members.failing_dependencies = str
    await node.heartbeat()


def restarted_dependency(start, test):
    return failing_dependency(start, test, RESTARTED)


async def unwritable_snapshots(start, test):
    (test.path / "file").touch()
    yield await start(running(snapshots=SnapshotSettings(path=str(test.path / "file/snapshots"))))
    (test.path / "file").unlink()


async def failed_volume_backup(start, _):
    store = await start(storage())
    await store.create(backup=DAILY)
    store.failures["task"] = 1
    await store.start(host_volumes.BACK_UP)
    yield store.world
    store.failures["task"] = 0
    await store.start(host_volumes.BACK_UP)


async def overdue_volume_backup(start, _):
    store = await start(storage())
    await store.create(backup=DAILY)
    store.failures["lost"] = 1
    await store.start(host_volumes.BACK_UP)
    advance_clocks(store.world, 26 * 3600)
    yield store.world
    store.failures["lost"] = 0


async def volume_without_backups(start, _):
    store = await start(storage())
    await store.create()
    await use(store, 5)
    yield store.world
    await store.create(id=store.volume.id, backup=DAILY)


async def database_without_backups(start, _):
    store, database = await start(storage()), record.new("my-db", "default")

    async def save(backup):
        path = record.route(database.name).removeprefix("/v1/var/")
        items = {"id": database.id, "backup": backup}
        await store.world.call(
            variables.APPLY, calls.VariableApply(op="set", path=path, items=items)
        )

    await save("")
    await store.create(name=database.id)
    await use(store, 5)
    yield store.world
    await save("volume:backups")


async def full_volume(start, _):
    store = await start(storage())
    await store.create(requested_capacity_max_bytes=100 << 20)
    await use(store, 96)
    yield store.world
    await use(store, 50)


async def growing_volume(start, test):
    test.monkeypatch.setattr(growth, "SAMPLE_S", 20)
    store = await start(storage())
    await store.create(requested_capacity_max_bytes=1000 << 20)
    for used_mb in range(1, 20):
        await use(store, used_mb)
        await asyncio.sleep(10)
    yield store.world


async def damaged_backup(start, context):
    bucket = SimulatedBucket(context.monkeypatch)
    world = await start(running())
    await enable(world, test_interval=30 * 10**9)
    bucket.result = TaskResult(error="decryption failed")
    yield world
    bucket.result = TaskResult(passed=True)


async def failed_image_backup(start, _):
    store, problem = await start(storage()), ["wrong password"]

    async def back_up(*_):
        return images.BACK_UP.reply(problem=problem[0])

    store.nodes[0].dispatcher.register(images.BACK_UP, back_up)
    core = store.world.leader.server.core
    await core.propose(
        ImagePush(
            image=Image(namespace="default", name="web", blobs=(Blob(digest="sha256:c", size=1),)),
            limit_bytes=1,
        )
    )
    (image,) = values(store.world.state.rows(IMAGES))
    await core.propose(
        ImageUpdate(key=image.key, create_index=image.create_index, added=store.nodes[0].node.id)
    )
    yield store.world
    problem[0] = ""


async def missing_ingress_certificate(start, _):
    world = await start(running())
    await world.register(routed_job(HostNames=["www.example.org"], Certificate="shop"))
    yield world
    await world.register(job())


async def failing_route(start, _):
    world = await start(running())
    node = await world.node()
    services = [
        ServiceTraffic(
            namespace="default",
            service=name,
            ingress=IngressTraffic(requests_per_s=100, errors_per_s=errors),
        )
        for name, errors in (("web", 20), ("api", 1))
    ]
    for _ in range(15):
        await world.call(
            scaling.REPORT_TRAFFIC,
            calls.TrafficReport(node_id=node.id, secret_id=node.node.secret_id, services=services),
        )
        await asyncio.sleep(5)
    yield world


async def full_archive(start, test):
    test.monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 0)
    test.monkeypatch.setattr(run_limits, "MAX_ARCHIVE_BYTES", 0)
    world = await start(running())
    await world.register(run_world.work())
    await run_world.canceled(world)
    await asyncio.sleep(5)
    await run_world.pass_retention_time(world, 7200)
    yield world
    advance_clocks(world, 3600)


async def broken_worker(start, _):
    pool = await start(worker_pool(hosts=1))
    await pool.deploy(Min=2)
    pool.task_of(min(pool.responding()))[1].is_broken = True
    for _ in range(8):
        await pool.result(await pool.start())
    yield pool.world
    advance_clocks(pool.world, 3600)


async def failing_channel(start, test):
    world = await start(running())
    outbox = Outbox(world, test.receiver)
    outbox.error = "connection refused"
    await outbox.add_channel(type="heartbeat")
    yield world
    outbox.error = ""


CASES = [
    (blocked_job, "job-unhealthy", "critical job/web", "is blocked"),
    (degraded_job, "job-unhealthy", "warning job/web", "is degraded"),
    (broken_node, "job-avoids-node", "warning job/work", 'avoids node "n0"'),
    (failover, "job-failed-over", "warning job/web", "took over"),
    (rolled_back_deployment, "deployment-failed", "warning job/web", "rolling back"),
    (reverted_release, "release-failed", "warning stack/app", "returned web to release 1"),
    (unproven_release, "release-unproven", "warning stack/app", "probably outside this release"),
    (slow_release, "release-slow", "warning stack/app", "Since release 2"),
    (failed_run, "job-unhealthy", "warning job/web", "last run"),
    (stuck_run, "periodic-run-missed", "warning job/web", "earlier run has not finished"),
    (broken_worker, "worker-replaced", "warning job/work", "kept failing runs"),
    (full_archive, "results-deleted-early", "warning namespace/default", 'job "work"'),
    (lost_node, "node-lost", "critical host/n0", "is down"),
    (lost_server, "server-lost", "critical host/", "not responding"),
    (lost_server, "no-failure-tolerance", "warning servers", "2 of 3"),
    (skewed_clock, "clock-skew", "warning host/", "by at least 40 seconds"),
    (expiring_agent_certificate, "agent-certificate", "warning host/", "expires on"),
    (node_without_tunnel, "tunnel-broken", "warning host/n0", "no WireGuard"),
    (failing_dependency, "dependency-failed", "critical host/n0", "HAProxy exited"),
    (stuck_server_disk, "dependency-failed", "critical host/", "The disk is stuck"),
    (restarted_dependency, "dependency-failed", "warning host/n0", "within the last 10 minutes"),
    (unwritable_snapshots, "snapshot-failed", "critical snapshots", "Not a directory"),
    (failed_volume_backup, "volume-backup-failed", "critical volume/data", "disk full"),
    (overdue_volume_backup, "volume-backup-failed", "critical volume/data", "overdue"),
    (database_without_backups, "volume-not-backed-up", "warning volume/my-db-", "The database"),
    (volume_without_backups, "volume-not-backed-up", "warning volume/data", "no backup"),
    (full_volume, "volume-full", "critical volume/data", "96 of 100 MiB"),
    (growing_volume, "volume-full", "warning volume/data", "full within 3h"),
    (damaged_backup, "restore-test-failed", "critical state", "decryption failed"),
    (failed_image_backup, "image-backup-failed", "warning image/web", "Wrong password"),
    (
        missing_ingress_certificate,
        "ingress-certificate",
        "critical certificate/www.example.org",
        "does not exist",
    ),
    (failing_route, "ingress-errors", "warning service/web", "20%"),
    (failing_channel, "channel-failing", "warning channel/ops", "connection refused"),
]


@pytest.fixture
def context(tmp_path, monkeypatch, receiver):
    monkeypatch.chdir(tmp_path)
    return SimpleNamespace(path=tmp_path, monkeypatch=monkeypatch, receiver=receiver)


wait_for = functools.partial(waiting.until, seconds=800, every_s=2)


@pytest.mark.parametrize(("scenario", "kind", "heading", "cause"), CASES)
async def test_a_problem_appears_and_clears(scenario, kind, heading, cause, context):
    async with contextlib.AsyncExitStack() as stack:
        steps = scenario(stack.enter_async_context, context)
        world = await anext(steps)
        (alert,) = await wait_for(lambda: alerts(world, kind))
        assert f"{alert.severity} {alert.subject}".startswith(heading)
        assert cause in alert.cause
        assert 0 < alert.start_time <= world.leader.server.core.clock.now_ns()
        assert all(
            find(line.split())[0] for line in re.findall(r"`nomadpy (.*?)`", alert.next_step)
        )
        assert alert.id in [row["ID"] for row in await world.get(methods.LIST, namespace="*")]
        await anext(steps, None)
        await wait_for(lambda: not alerts(world, kind))


async def test_a_stuck_run_raises_only_one_alert(context):
    async with contextlib.AsyncExitStack() as stack:
        world = await anext(steps := stuck_run(stack.enter_async_context, context))
        await wait_for(lambda: alerts(world, "periodic-run-missed"))
        await asyncio.sleep(400)
        assert not alerts(world, "job-unhealthy")
        await anext(steps, None)


async def test_a_failover_is_announced_once_and_apart_from_the_jobs_other_alerts(context):
    async with contextlib.AsyncExitStack() as stack:
        world = await anext(steps := failover(stack.enter_async_context, context))
        outbox = Outbox(world, context.receiver)
        await outbox.add_channel()
        await asyncio.sleep(120)
        (message,) = outbox.events()
        assert "took over" in message["Text"]
        assert message["Incident"] == message["Alerts"][0]["ID"]
        await anext(steps, None)


def test_every_kind_has_a_scenario_here_or_in_the_drill():
    # tests/simulation/test_replicas.py and tests/server/storage/volume_operations/test_replica_rules.py raise these.
    copies = {"volume-failed-over", "volume-replica-behind", "volume-backup-inconsistent"}
    # tests/host/small_host.py raises these.
    memory = {
        "out-of-memory",
        "memory-pressure",
        "process-limit",
        "disk-saturated",
        "cpu-throttled",
    }
    copies.add("disk-abandoned")  # tests/agent/volumes/test_abandoned_disks.py raises it.
    copies.add("file-not-saved")  # tests/e2e/test_written_files.py raises it.
    # tests/e2e/test_disk_copies.py raises these.
    copies |= {"host-cloned", "volume-outdated", "volume-missing"}
    copies.add(
        "ingress-slow"
    )  # tests/server/observability/requests/test_request_queries.py raises it.
    assert KINDS.keys() - {kind for _, kind, _, _ in CASES} == {"disk-full", *copies, *memory}


def test_a_single_jump_in_usage_is_not_a_trend():
    tracked = growth.Growth()
    for step in range(60):
        tracked.sample(
            {("host", "jump"): 10**9 * (step > 20), ("host", "steady"): 600 * step}, 600 * step
        )
        assert tracked.rates == ({} if step < 6 else {("host", "jump"): 0, ("host", "steady"): 1})


async def test_metrics_report_alerts_nodes_and_volumes():
    async with storage() as store:
        await store.create(requested_capacity_max_bytes=100 << 20, backup=DAILY)
        await use(store, 96)
        await wait_for(lambda: alerts(store.world))
        registry = Registry()
        gauges = AlertGauges(registry)
        gauges.update(store.world.state, [], store.volume.create_time + 70 * SECOND)
        series = {
            f"{name} {labels}".strip(): float(value)
            for name, labels, value in re.findall(
                r'^nomad_nomad_(\w+)\{(state="\w+")?.*\} (\S+)$',
                registry.prometheus_text(),
                re.MULTILINE,
            )
        }
        assert {name: value for name, value in series.items() if value} == {
            "alerts_active": 1,
            'nodes_count state="ready"': 2,
            "host_volume_used_bytes": 96 << 20,
            "host_volume_limit_bytes": 100 << 20,
            "host_volume_backup_age_seconds": 70,
            "host_volume_replica_age_seconds": 70,
        }
        gauges.clear()
        assert "volume" not in registry.prometheus_text()


@pytest.mark.parametrize("jobs", [(), ("web",)])
async def test_a_lost_node_mentions_dns_records_if_the_cluster_serves_sites(monkeypatch, jobs):
    monkeypatch.setattr(host_checks, "responds", lambda _: False)
    monkeypatch.setattr(
        host_checks, "values", lambda _: [SimpleNamespace(jobs=jobs)], raising=False
    )
    async with running() as world:
        await world.node()
        (problem,) = host_checks.lost_nodes(SimpleNamespace(state=world.state))
    assert ("DNS records" in problem.alert.next_step) == bool(jobs)


async def test_a_failed_run_is_not_blamed_on_a_later_failure_of_a_host():
    async with contextlib.AsyncExitStack() as stack:
        world, node = await _periodic(stack.enter_async_context)
        await node.report(*node.allocs(), status="failed")
        (before,) = await world.until(lambda: alerts(world, "job-unhealthy"), seconds=60)
        failure = DependencyFailure(
            name="disk", stage=FAILING, summary="the disk is stuck", scopes=(ALLOCATIONS,)
        )
        await node.register(attributes=node.node.attributes | attribute_of([failure]))
        await asyncio.sleep(90)
        assert alerts(world, "dependency-failed")
        assert [alert.cause for alert in alerts(world, "job-unhealthy")] == [before.cause]
