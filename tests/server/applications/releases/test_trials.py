"""A release's first instance is checked and compared before the old ones stop. tests/simulation has the full matrix."""

import asyncio

import pytest

from nomadpy.feature_state.releases.releases import newest
from nomadpy.models.calls import JobEvaluate
from nomadpy.models.jobs.service import UNVERIFIED
from nomadpy.rpc.methods import deployments, jobs
from nomadpy.server.applications.releases.observing import observer
from nomadpy.server.applications.releases.pages import moved_urls
from tests.support.server.release_site import config_of, site, web
from tests.support.server.release_world import service
from tests.support.server.server_world import SECOND


async def serving(running, *specs):
    await running.up(*specs)
    await asyncio.sleep(15)
    running.fewest_serving = 99
    running.unrouted = 0


def served_by(running, version):
    return [visit for visit in running.visits if visit.version == version]


def trial_state(running):
    trial = newest(running.app.world.state, "default", "app").trials.get("web")
    return trial and trial.state


def with_update(spec, **update):
    spec["TaskGroups"][0]["Update"] |= update
    return spec


@pytest.mark.parametrize(
    ("kind", "text"), [("5xx", "/ returned status 500"), ("one-page", "/list returned status 404")]
)
async def test_a_broken_page_stops_a_release_before_any_visitor_sees_it(kind, text):
    async with site() as running:
        await serving(running, web(1, replicas=2))
        release = await running.up(web(2, kind, replicas=2))
        assert text in release.failure.reason
        assert not served_by(running, 2)
        assert running.running() == {"web": [1, 1]}
        assert running.fewest_serving == 2


@pytest.mark.parametrize(("kind", "verdict"), [("good", "pass"), ("5xx", "fail")])
async def test_a_worker_that_serves_a_page_finishes_its_trial(monkeypatch, kind, verdict):
    # The simulated node has no cluster network, in which a service needs no declared port.
    monkeypatch.setattr(observer, "workers_among", lambda jobs: {job.id for job in jobs})
    async with site() as running:
        await serving(running, web(1))
        assert (await running.up(web(2, kind), until="done")).verdict == verdict


@pytest.mark.parametrize("kind", ["one-path", "one-path-4xx"])
async def test_a_broken_post_is_served_by_one_instance_at_most(kind):
    async with site() as running:
        await serving(running, web(1, replicas=4))
        release = await running.up(web(2, kind, replicas=4))
        assert "requests for POST site.example.test/orders failed" in release.failure.reason
        assert len({visit.instance for visit in served_by(running, 2)}) == 1


async def test_a_service_that_stops_first_and_pauses_keeps_its_bad_instance_from_visitors():
    def paused(version, kind):
        spec = web(version, kind, replicas=3)
        return with_update(
            spec, Canary=0, AutoPromote=False, AutoRevert=False, ProgressDeadline=600 * SECOND
        )

    async with site() as running:
        await serving(running, paused(1, "good"))
        assert (await running.up(paused(2, "5xx"))).status == "failed"
        await asyncio.sleep(60)
        assert running.running() == {"web": [1, 1, 2]}
        assert not served_by(running, 2)
        assert (await running.up(paused(3, "good"))).status == "deployed"
        assert running.running() == {"web": [3, 3, 3]}


async def test_a_held_instance_takes_over_if_the_old_one_fails():
    async with site() as running:
        await serving(running, web(1))
        await running.app.submit(web(2, "slow-start"))
        await asyncio.sleep(5)
        state = running.app.world.state
        assert [row.status for row in state.services_by_job("default", "web")].count(
            UNVERIFIED
        ) == 1
        deployment_id = state.latest_deployment("default", "web").id
        shown = await running.app.world.get(deployments.GET, deployment_id)
        assert "returned status 503" in shown["WaitsFor"]["group"]
        [old] = (alloc for alloc in running.app.node.wanted() if config_of(alloc)["version"] == 1)
        await running.app.node.report(old, status="failed")
        assert [
            row.status for row in running.app.world.state.services_by_job("default", "web")
        ] == [""]


@pytest.mark.parametrize("next_kind", ["5xx", "good"])
async def test_a_release_that_interrupts_a_trial_does_not_expose_its_instance(next_kind):
    async with site() as running:
        await serving(running, web(1))
        await running.app.submit(web(2, "5xx"))
        await asyncio.sleep(5)
        release = await running.up(web(2 if next_kind == "5xx" else 3, next_kind))
        assert release.status == ("failed" if next_kind == "5xx" else "deployed")
        assert not served_by(running, 2)


async def test_a_new_leader_finishes_a_trial():
    async with site(servers=3) as running:
        await serving(running, web(1, replicas=2))
        await running.app.submit(web(2, "5xx", replicas=2))
        await asyncio.sleep(5)
        world = running.app.world
        former = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=former)
        assert (await running.wait()).status == "failed"
        assert not served_by(running, 2)


@pytest.mark.parametrize("kind", ["needs-new-api", "needs-new-api-to-post"])
async def test_a_service_may_need_the_new_version_of_another_that_is_slow_to_update(kind):
    def api(version, kind):
        return web(version, kind, name="api", shape="own-proxy", replicas=2)

    async with site() as running:
        await serving(running, web(1, replicas=2), api(1, "good"))
        release = await running.up(web(2, kind, replicas=2), api(2, "slow-start"), until="done")
        assert release.status == "deployed"


@pytest.mark.parametrize("replicas", [2, 4])
async def test_an_outage_that_begins_during_the_comparison_blames_nobody(replicas):
    async with site() as running:
        await serving(running, web(1, replicas=replicas))
        await running.app.submit(web(2, replicas=replicas))
        await running.app.world.until(lambda: trial_state(running) == "comparing")
        running.outage_until_s = running.now_s + 35
        release = await running.wait()
        assert (release.status, release.verdict) == ("deployed", "pass")


async def test_a_new_instance_waits_for_an_outage_to_end_before_it_is_judged():
    async with site() as running:
        await serving(running, web(1))
        await running.app.submit(web(2, "4xx"))
        running.outage_until_s = running.now_s + 40
        assert (await running.wait()).verdict == "fail"
        assert not served_by(running, 2)


async def test_a_fix_is_deployed_while_the_old_release_fails():
    async with site() as running:
        await serving(running, web(1, "5xx", replicas=2))
        assert (await running.up(web(2, replicas=2), until="done")).status == "deployed"


@pytest.mark.parametrize("fields", [{"ignore_requests": True}, {"rollback_to": 1}])
async def test_a_page_can_be_removed_on_request_or_by_a_rollback(fields):
    async with site() as running:
        await serving(running, web(1, replicas=2))
        release = await running.up(web(2, "one-page", replicas=2), until="done", **fields)
        assert release.status == "deployed"


async def test_an_earlier_outage_does_not_excuse_a_broken_path():
    async with site() as running:
        await serving(running, web(1))
        running.outage_until_s = running.now_s + 60
        await asyncio.sleep(85)
        assert (await running.up(web(2, "one-path"), until="done")).status == "failed"


async def test_a_second_try_fails_like_the_release_that_stayed():
    async with site() as running:
        await serving(running, web(1, shape="volume"), service("worker", 1))
        for version in (2, 3):
            release = await running.up(
                web(version, "4xx", shape="volume"), service("worker", version)
            )
            assert "returned status 400" in release.failure.reason


async def test_clear_slowness_is_reported_with_the_release():
    async with site() as running:
        await serving(running, web(1, replicas=2))
        release = await running.up(web(2, "slow", replicas=2), until="done")
        assert release.status == "deployed"
        assert "takes 360 ms, up from 20 ms" in release.notes[0]


@pytest.mark.parametrize(("has_visitors", "extra_s"), [(False, 1), (True, 15)])
async def test_checking_a_good_release_takes_little_time(has_visitors, extra_s):
    async with site() as running:
        running.has_visitors = has_visitors
        await serving(running, web(1, replicas=2))
        durations_s = []
        for version, is_unchecked in ((2, True), (3, False)):
            began_s = running.now_s
            await running.up(web(version, replicas=2), ignore_requests=is_unchecked)
            durations_s.append(running.now_s - began_s)
        assert durations_s[1] <= durations_s[0] + extra_s


async def test_an_update_finishes_if_there_is_no_room_to_keep_the_old_capacity():
    def sized(version, memory_mb):
        spec = web(version, replicas=2)
        spec["TaskGroups"][0]["Tasks"][0]["Resources"]["MemoryMB"] = memory_mb
        return spec

    async with site() as running:
        await serving(running, sized(1, 500))
        assert (await running.up(sized(2, 850))).status == "deployed"
        assert running.running() == {"web": [2, 2]}


@pytest.mark.parametrize(
    ("kind", "status"), [("good", "deployed"), ("5xx", "failed"), ("one-path", "failed")]
)
async def test_the_old_instances_serve_a_route_whose_service_a_new_port_has_renamed(kind, status):
    async with site() as running:
        await serving(running, web(1, replicas=2, renamed="web-8000"))
        release = await running.up(web(2, kind, replicas=2, renamed="web-9000"))
        assert release.status == status
        assert not running.unrouted
        assert len({visit.instance for visit in served_by(running, 2) if visit.is_own_error}) == (
            kind == "one-path"
        )


@pytest.mark.parametrize(
    ("current", "expected"),
    [
        (["https://new/"], ["https://new/"]),
        (["https://old/", "https://new/"], []),
        (["https://new/api/"], []),
        (["https://new/", "https://api/"], []),
    ],
)
def test_a_host_name_that_replaces_one_that_worked_must_work_too(current, expected):
    assert moved_urls(["https://old/"], ["https://old/"], current) == expected


@pytest.mark.parametrize("trouble", ["an evaluation", "an outage"])
async def test_a_later_instance_gets_no_request_while_it_starts_despite(trouble):
    async with site() as running:
        world = running.app.world
        await serving(running, web(1, replicas=2))
        await running.app.submit(web(2, "slow-start", replicas=2))
        await world.until(lambda: trial_state(running) == "warming", seconds=90)
        await asyncio.sleep(5)
        if trouble == "an outage":
            running.outage_until_s = running.now_s + 5
        else:
            await world.call(jobs.EVALUATE, JobEvaluate(job_id="web"))
        assert (await running.wait("has_result")).status == "deployed"
        assert not any(visit.is_own_error for visit in running.visits)
        assert running.fewest_serving == 2
