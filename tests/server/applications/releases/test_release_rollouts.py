"""The leader rolls a release out, and undoes a failed one, with no client attached."""

import asyncio
import contextlib

import pytest

from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.fsm.commands import NodeSuspicion
from nomadpy.models.calls import JobDeregister, JobScale
from nomadpy.models.stacks.release import ReleaseOrigin
from nomadpy.rpc.methods import jobs, releases
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.server.applications.releases.node_queries import NodeQueries
from tests.support.real_cluster import on_node
from tests.support.server import release_world
from tests.support.server.acl_world import Operator, managed
from tests.support.server.release_world import (
    App,
    app_in,
    migration,
    service,
    stack,
    submission,
    web,
)
from tests.support.server.server_world import SECOND

RING = {"update_groups": (("a", "b", "c"),)}


def members(version, **options):
    return [service(name, version, volume=name, **options) for name in "abc"]


@pytest.mark.parametrize("broken", ["web", "worker"])
async def test_a_failed_release_goes_back_as_a_whole(broken):
    async with stack() as app:
        await app.up(web(1), service("worker", 1))
        release = await app.up(
            web(2, fails=broken == "web"),
            service("worker", 2, fails=broken == "worker"),
            service("new", 2),
        )
        assert (release.failure.job_id, release.reverts_to) == (broken, 1)
        assert app.running() == [("web", 1), ("worker", 1)]
        assert await app.history() == ["deployed", "failed"]


@pytest.mark.parametrize(("returns", "status"), [(True, "deployed"), (False, "failed")])
async def test_a_release_is_not_deployed_while_the_only_host_of_a_service_is_silent(
    returns, status
):
    async with stack() as app:
        db_host = App(app.world, await app.world.node("n1"))

        def on(host, spec):
            return spec | {"Constraints": [on_node(host)]}

        async def deploy(version, until):
            await app.submit(on("n0", web(version)), on("n1", service("db", 1)))
            await app.world.sync_until([app, db_host], until)

        async def suspect(is_silent):
            await app.world.leader.server.core.propose(
                NodeSuspicion(suspect={db_host.node.id: is_silent})
            )

        await deploy(1, lambda: app.release.has_result)
        await suspect(True)
        await deploy(2, lambda: app.release.phase != "rollout")
        await asyncio.sleep(10)
        assert app.release.status == "submitted"
        await suspect(not returns)
        release = await app.result()
        assert release.status == status
        assert app.running() == [("web", 2)]
        if not returns:
            assert 'node "n1"' in release.failure.reason


async def test_a_return_that_fails_too_is_reported(monkeypatch):
    """https://github.com/convox/rack/issues/1266"""
    async with stack() as app:
        await app.up(service("worker", 1))
        config = release_world._config
        monkeypatch.setattr(release_world, "_config", lambda alloc: config(alloc) | {"fails": True})
        release = await app.up(service("worker", 2))
        assert release.status == "failed"
        assert release.details[-1].startswith("The return to release 1 failed too.")


@pytest.mark.parametrize(
    ("options", "web_volume", "version", "note"),
    [
        ({"volume": "a"}, "a", 2, "may have migrated"),
        ({"volume": "a", "shared": True}, "a", 1, "returned"),
        ({"volume": "a", "AutoRevert": True}, "", 1, "returned"),
        ({"ProgressDeadline": 600 * SECOND}, "", 2, "failure_action"),
    ],
    ids=["own volume", "shared uploads", "failure_action rollback", "failure_action pause"],
)
async def test_a_service_goes_back_only_if_that_is_safe_and_wanted(
    options, web_volume, version, note
):
    async with stack() as app:
        await app.up(service("db", 1, **options), web(1, volume=web_volume))
        release = await app.up(service("db", 2, **options), web(2, fails=True, volume=web_volume))
        assert app.running() == [("db", version), ("web", 1)]
        assert note in " ".join(release.notes)


async def test_a_worker_stays_with_a_service_of_the_same_image_that_cannot_go_back():
    async with stack() as app:
        await app.up(service("site", 1, volume="a", image="x"), service("worker", 1, image="x"))
        await app.up(
            service("site", 2, volume="a", image="y", fails=True), service("worker", 2, image="y")
        )
        assert app.running() == [("worker", 2)]


@pytest.mark.parametrize("broken", ["migrate", "web"])
async def test_a_revert_never_runs_the_old_migration(broken):
    async with stack() as app:
        await app.up(migration(1), web(1, needs="migrate"))
        release = await app.up(
            migration(2, fails=broken == "migrate"), web(2, needs="migrate", fails=broken == "web")
        )
        assert "the schema stays" in " ".join(release.notes)
        await app.world.call(jobs.SCALE, JobScale(job_id="web", group="group", count=2))
        await app.world.sync_until([app], lambda: app.running() == [("web", 1)] * 2)
        assert app.started.count(("migrate", 1)) == 1


async def test_a_release_that_fails_on_an_unchanged_migration_names_the_jobs_that_stay():
    async with stack() as app:
        await app.up(migration(1), web(1, needs="migrate"), service("worker", 1))
        app.failing_jobs.add("migrate")
        await app.world.call(jobs.DEREGISTER, JobDeregister(job_id="migrate"))
        release = await app.up(migration(1), web(1, needs="migrate"), service("worker", 2))
        assert release.status == "failed"
        assert release.notes == (
            'The release was not reverted, because it did not change "migrate". '
            "These jobs stay on the new version: worker.",
        )


@pytest.mark.parametrize("is_requested", [False, True])
async def test_a_rollback_runs_the_old_migration_only_on_request(is_requested):
    async with stack() as app:
        for version in (1, 2):
            await app.up(migration(version), web(version, needs="migrate"))
        release = await app.up(
            migration(1), web(1, needs="migrate"), rollback_to=1, run_migrations=is_requested
        )
        assert (release.status, app.started[-1]) == ("deployed", ("web", 1))
        assert app.started.count(("migrate", 1)) == (2 if is_requested else 1)


async def test_a_rollback_completes_although_the_old_migration_fails():
    async with stack() as app:
        for version in (1, 2):
            await app.up(migration(version), web(version, needs="migrate"))
        release = await app.up(
            migration(1, fails=True), web(1, needs="migrate"), rollback_to=1, run_migrations=True
        )
        assert "The schema stays" in release.notes[0]
        assert app.running() == [("web", 1)]
        assert await app.history() == ["deployed", "rolled back", "deployed"]


async def test_a_failed_rollback_is_not_rolled_back():
    async with stack() as app:
        for version in (1, 2):
            await app.up(service("worker", version))
        release = await app.up(service("worker", 1, fails=True), rollback_to=1)
        assert (release.status, release.reverts) == ("failed", ())


async def test_the_first_failed_member_stops_the_rest_and_is_repaired_first():
    async with stack() as app:
        await app.up(*members(1), **RING)
        for _ in range(2):
            assert (await app.up(*members(2, fails=True), **RING)).status == "failed"
            assert app.running() == [("b", 1), ("c", 1)]
        await app.up(*reversed(members(3)), **RING)
        assert app.started[-3:] == [("a", 3), ("c", 3), ("b", 3)]


@pytest.mark.parametrize("is_first_start", [True, False])
async def test_members_that_have_no_quorum_start_together(is_first_start):
    async with stack() as app:
        if not is_first_start:
            await app.up(*members(1, fails=True)[:2], members(1)[2], **RING)
        await app.submit(*members(2), **RING)
        assert {step.state for step in app.release.services} == {"started"}


async def test_a_member_is_not_stopped_while_another_is_down():
    async with stack() as app:
        await app.up(members(1, fails=True)[0], *members(1)[1:], **RING)
        release = await app.up(members(2)[1], **RING)
        assert 'peer "a" is down' in release.failure.reason
        assert app.running() == [("b", 1), ("c", 1)]


async def test_a_service_that_was_already_failing_does_not_revert_the_others():
    async with stack() as app:
        await app.up(web(1), service("worker", 1))
        [worker] = (alloc for alloc in app.node.wanted() if alloc.job_id == "worker")
        await app.node.report(worker, status="failed")
        release = await app.up(web(2), service("worker", 1))
        assert (release.failure.job_id, release.reverts) == ("worker", ())


@pytest.mark.parametrize("command", ["run", "stop", "purge"])
async def test_a_release_gives_way_to_another_command(command):
    async with stack() as app:
        await app.up(*members(1), **RING)
        await app.submit(*members(2), **RING)
        if command == "run":
            await app.world.register(members(3)[0])
        else:
            await app.world.call(
                jobs.DEREGISTER, JobDeregister(job_id="b", purge=command == "purge")
            )
        assert (await app.result()).status == "superseded"
        assert ("b", 2) not in app.started


async def test_a_release_that_replaces_an_unfinished_one_goes_back_to_the_last_good_one():
    async with stack() as app:
        await app.up(web(1), service("worker", 1))
        await app.submit(web(2), service("worker", 2))
        await app.up(web(3, fails=True), service("worker", 2))
        assert app.running() == [("web", 1), ("worker", 1)]
        assert await app.history() == ["deployed", "superseded", "failed"]


async def test_no_job_changes_unless_all_are_admitted():
    async with managed() as admin:
        await admin.policy("ci", 'namespace "default" { policy = "write" }')
        ci = Operator(admin.world, (await admin.token("ci"))["SecretID"])
        with pytest.raises(PermissionDeniedError):
            await ci.write(releases.SUBMIT, submission(web(1), service("db", 1, volume="a")))
        for wrong in ({"Priority": 999}, {"Meta": {"nomadpy_stack": "other"}}, {"ID": "web"}):
            with pytest.raises(InvalidRequestError):
                await ci.write(releases.SUBMIT, submission(web(1), service("db", 1) | wrong))
        await ci.write(releases.SUBMIT, submission(web(1), dry_run=True))
        assert not list(admin.world.state.jobs())


@pytest.mark.parametrize(
    "rules", ['variables { path "*" { capabilities = ["read", "write"] } }', ""]
)
async def test_the_leader_does_nothing_that_the_token_could_not(rules):
    async with managed() as admin:
        app = await app_in(admin.world)
        await admin.policy(
            "ci", f'namespace "default" {{\ncapabilities = ["register-job"]\n{rules}\n}}'
        )
        ci = Operator(admin.world, (await admin.token("ci"))["SecretID"])
        for spec in (service("worker", 1), service("worker", 2, fails=True)):
            await ci.write(
                releases.SUBMIT,
                submission(spec, origin=ReleaseOrigin(token="root", user="a\x1b[2J")),
            )
            release = await app.result()
        assert (release.status, release.reverts) == ("failed", ())
        assert admin.world.state.variable("default", "nomad/jobs/~stack-app") is None
        assert await app.history() == ["deployed", "failed"]
        assert release.origin.token != "root"
        assert release.origin.user.isprintable()


async def test_releases_are_private_to_their_namespace_and_do_not_accumulate():
    async with stack() as app:
        for version in [*range(12), *[12] * 6]:
            release = await app.up(service("worker", version))
        assert len(app.world.state.rows(RELEASES)) <= 13
        assert await app.world.get(releases.LIST, namespace="other") == []
        with pytest.raises(NotFoundError):
            await app.world.get(releases.GET, release.id, namespace="other")
        await app.world.call(jobs.DEREGISTER, JobDeregister(job_id="worker", purge=True))
        await asyncio.sleep(601)
        assert not len(app.world.state.rows(RELEASES))


@contextlib.asynccontextmanager
async def routed(monkeypatch):
    """A deployed stack with one URL, whose status depends on the version of web. Its versions cannot overlap."""
    async with stack() as app:
        app.status = {}

        async def statuses(_, urls, *_retired):
            version = dict(app.running()).get("web")
            return {url: [app.status.get(version, 200)] * 3 for url in urls}

        monkeypatch.setattr(NodeQueries, "_urls_by_service", lambda *_: [["https://site/"]])
        monkeypatch.setattr(NodeQueries, "statuses", statuses)
        await app.up(web(1, volume="a"), service("db", 1))
        yield app


async def watched(app):
    for _ in range(200):
        await app.obey()
        await asyncio.sleep(1)
    assert app.release.phase == "done"
    return app.release.status, dict(app.running()).get("web")


@pytest.mark.parametrize(("before", "result"), [(200, ("failed", 1)), (500, ("deployed", 2))])
async def test_a_url_fails_a_release_only_if_it_worked_before(monkeypatch, before, result):
    async with routed(monkeypatch) as site:
        site.status = {1: before, 2: 500}
        assert (await site.up(web(2, volume="a"))).status == result[0]
        assert await watched(site) == result


async def test_the_watch_outlasts_an_unchanged_up_and_goes_back_only_once(monkeypatch):
    async with routed(monkeypatch) as site:
        await site.up(web(2, volume="a"))
        assert await watched(site) == ("deployed", 2)
        for version in (3, 3):
            assert (await site.up(web(version, volume="a"))).status == "deployed"
        site.status = {2: 500, 3: 500}
        assert await watched(site) == ("failed", 2)
        assert await site.history() == ["deployed", "deployed", "failed"]
        assert not site.world.state.job_version("default", "web", 2).stable


async def test_repeating_a_failed_release_that_stayed_does_not_make_it_good(monkeypatch):
    async with routed(monkeypatch) as site:
        site.status = {2: 500}
        for _ in range(2):
            release = await site.up(service("web", 2, volume="a", ProgressDeadline=600 * SECOND))
            assert "returned status 500" in release.failure.reason


@pytest.mark.parametrize("trouble", ["lost host", "stopped database", "slow start"])
async def test_errors_with_another_cause_do_not_revert_a_release(monkeypatch, trouble):
    async with routed(monkeypatch) as site:
        await site.up(web(2, volume="a"))
        site.status = dict.fromkeys((2, None), 502 if trouble == "slow start" else 500)
        if trouble == "lost host":
            await site.node.heartbeat("down")
        elif trouble == "stopped database":
            await site.world.call(jobs.SCALE, JobScale(job_id="db", group="group", count=0))
        await asyncio.sleep(45)
        site.status = {}
        await site.node.register()
        assert await watched(site) == ("deployed", 2)


async def test_a_worker_that_cannot_start_does_not_keep_a_broken_site_in_place(monkeypatch):
    async with routed(monkeypatch) as site:
        site.status = {2: 500}
        await site.up(web(2, volume="a"), service("worker", 2) | {"Datacenters": ["nowhere"]})
        assert site.running() == [("db", 1), ("web", 1)]


async def test_a_new_leader_finishes_a_revert_and_keeps_the_scaled_count():
    async with stack(servers=3) as app:
        await app.up(web(1), service("worker", 1))
        await app.submit(web(2), service("worker", 2, fails=True) | {"Datacenters": ["nowhere"]})
        await app.world.sync_until([app], lambda: app.release.services[0].state == "ready")
        await app.world.call(jobs.SCALE, JobScale(job_id="web", group="group", count=2))
        former = app.world.leader
        await app.world.leading.crash(power=True)
        await app.world.has_leader(not_=former)
        other = App(app.world, await app.world.node("n1", datacenter="nowhere"))
        await app.world.sync_until([app, other], lambda: app.release.has_result)
        await app.obey()
        assert app.running() == [("web", 1), ("web", 1), ("worker", 1)]


async def test_a_maintenance_page_can_be_deployed_on_request(monkeypatch):
    async with routed(monkeypatch) as site:
        site.status = {2: 503}
        assert (await site.up(web(2, volume="a"))).status == "failed"
        await site.up(web(2, volume="a"), ignore_requests=True)
        assert await watched(site) == ("deployed", 2)


@pytest.mark.parametrize("on_failure", ["wait", "fail"])
@pytest.mark.parametrize("is_paused", [False, True])
async def test_going_back_after_a_failed_migration_never_starts_the_new_code(on_failure, is_paused):
    def release(version, **options):
        waits = {"needs": "migrate", "on_failure": on_failure}
        deadline = 600 * SECOND if is_paused else 0
        return (
            migration(version, **options),
            web(version, **waits),
            service("worker", version, ProgressDeadline=deadline, **waits),
        )

    def instances():
        return {
            (alloc.id, alloc.desired_status)
            for alloc in app.node.allocs()
            if alloc.job_id != "migrate"
        }

    async with stack() as app:
        await app.up(*release(1))
        before = instances()
        await app.up(*release(2, fails=True))
        assert (await app.up(*release(1, fails=True), rollback_to=1)).status == "deployed"
        assert instances() == before


async def test_deploying_a_reverted_release_again_gets_its_own_line_in_the_history():
    async with stack() as app:
        for spec in (web(1), web(2, fails=True), web(2, fails=True)):
            await app.up(spec)
        assert await app.history() == ["deployed", "failed", "failed"]


async def test_a_rollback_skips_a_failed_migration_that_only_unchanged_services_need():
    async with stack() as app:
        await app.up(service("db", 1), migration(1), web(1, needs="migrate"))
        broken = migration(2, fails=True)
        await app.up(
            service("db", 2),
            broken,
            web(2, needs="migrate", **{"AutoRevert": False, "ProgressDeadline": 600 * 10**9}),
        )
        release = await app.up(service("db", 1), rollback_to=1)
        assert 'The rollback skipped "migrate"' in release.notes[0]
