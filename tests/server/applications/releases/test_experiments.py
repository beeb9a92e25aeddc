"""Errors that appear after the old instances have stopped are compared with one instance of the last good version."""

import asyncio
import math

import msgspec
import pytest
from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.releases.releases import newest
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.models.calls import JobScale
from nomadpy.models.stacks.release import ReleaseEvidence
from nomadpy.models.stacks.watch import WATCH_KEY
from nomadpy.rpc.methods import jobs, releases
from nomadpy.server.applications.releases.evidence import replay
from nomadpy.server.applications.releases.judging.verdicts import OUTAGE_NOTE
from nomadpy.server.applications.releases.observing.controls import controls_for
from nomadpy.state.engine.table import values
from tests.support.server.release_site import application, site, web


async def watched(running, *specs):
    """Deploy a good version 1, and then these jobs until their watch begins."""
    await running.up(web(1))
    await asyncio.sleep(10)
    assert (await running.up(*specs)).phase == "watch"


def controls(running):
    return [job.id for job in running.app.world.state.jobs() if job.parent_id]


@pytest.mark.parametrize(
    ("kind", "shape", "reason"),
    [
        ("one-path", "one-replica", "compared with 0 of"),
        ("one-path", "own-proxy", "worked only while an old instance ran too"),
        ("fails-soon", "published-port", "it works on the old ones"),
    ],
)
async def test_a_release_is_reverted_if_an_old_instance_does_better(kind, shape, reason):
    async with site() as running:
        await running.up(*application(1, "good", shape, 1))
        await asyncio.sleep(10)
        release = await running.up(*application(2, kind, shape, 1), until="done")
        assert (release.verdict, running.running()) == ("fail", {"web": [1], "worker": [1]})
        assert reason in release.failure.reason
        assert not controls(running)
        saved = (await running.app.world.read(releases.EVIDENCE, release.id)).body
        assert replay(saved).endswith(f"observations give fail: {release.failure.reason}")
        assert b"192.0.2." not in saved
        assert msgspec.json.decode(saved, type=ReleaseEvidence).release.verdict == "fail"


@pytest.mark.slow
async def test_a_lasting_outage_raises_an_alert_and_leaves_the_release_unproven():
    async with site() as running:
        await watched(running, web(2))
        running.form_outage_until_s = math.inf
        world = running.app.world
        await world.until(lambda: OUTAGE_NOTE in running.app.release.notes, seconds=60)
        await asyncio.sleep(20)
        assert (controls(running), running.running()) == ([], {"web": [2]})
        [alert] = (a for a in values(world.state.rows(ALERTS)) if a.kind == "release-unproven")
        assert "probably outside" in repr(alert)
        assert (running.app.release.phase, bool(running.app.release.doubt)) == ("watch", True)
        assert "stack rollback app" in repr(alert)
        release = await running.wait()
        assert (release.status, release.verdict) == ("deployed", "unknown")
        running.form_outage_until_s = 0
        again = await running.up(web(2), until="done")
        assert (again.number, again.verdict) == (2, "pass")


async def test_a_service_whose_versions_cannot_overlap_fails_for_the_errors_alone():
    async with site() as running:
        await running.up(web(1, shape="volume"))
        await running.up(web(2, shape="volume"))
        started = []
        running.on_start = lambda alloc: started.append(alloc.job_id)
        running.outage_until_s = math.inf
        assert (await running.wait()).verdict == "fail"
        assert set(started) <= {"web"}


async def test_no_control_brings_back_a_replaced_secret():
    def with_password(version):
        spec = web(version)
        spec["TaskGroups"][0]["Tasks"][0]["Env"] = {"DB_PASSWORD": f"hunter-{version}"}
        return spec

    async with site() as running:
        await running.up(with_password(1))
        await running.up(with_password(2))
        running.on_start = lambda alloc: pytest.fail(f"{alloc.job_id} was started")
        running.outage_until_s = math.inf
        assert (await running.wait()).verdict == "fail"


@pytest.mark.parametrize("command", ["up", "scale"])
async def test_other_commands_work_during_an_experiment(command):
    async with site() as running:
        await watched(running, web(2, "one-path"))
        await running.app.world.until(lambda: controls(running), seconds=60)
        if command == "up":
            await running.app.submit(web(3))
        else:
            await running.app.world.call(jobs.SCALE, JobScale(job_id="web", group="group", count=2))
        await running.wait()
        assert running.running() == {"web": [3] if command == "up" else [1, 1]}
        assert not controls(running)


@pytest.mark.slow
async def test_a_new_leader_continues_from_the_stored_crashes():
    async with site(servers=3) as running:
        running.has_visitors = False
        await running.up(*application(1, "good", "one-replica", 1))
        await running.up(*application(2, "crashing-worker", "one-replica", 1))
        world = running.app.world
        await world.until(lambda: len(running.truth.crashes) == 2, seconds=60)
        await asyncio.sleep(3)
        former = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=former)
        assert (await running.wait()).verdict == "fail"
        assert len(running.truth.crashes) == 3


@pytest.mark.parametrize(("meta", "watch_s"), [({}, 30), ({WATCH_KEY: "45"}, 45)])
async def test_a_quiet_release_passes_when_its_watch_ends(meta, watch_s):
    async with site() as running:
        running.has_visitors = False
        spec = web(2)
        spec["TaskGroups"][0]["Meta"] = meta
        await watched(running, spec)
        began_s = running.now_s
        assert (await running.wait()).verdict == "pass"
        assert watch_s - 1 <= running.now_s - began_s <= watch_s + 6


async def test_a_release_is_judged_before_an_upgrade_is_finalized():
    async with site(log_formats=(1, 15)) as running:
        await watched(running, web(2, "one-path"))
        release = await running.wait()
        assert (release.status, running.running()) == ("failed", {"web": [1]})
        row = newest(running.app.world.state, "default", "app")
        assert (row.observations, release.verdict) == (msgspec.UNSET, msgspec.UNSET)


@pytest.mark.parametrize(
    ("changed", "ports", "expected"),
    [
        (["worker"], (), []),
        (["worker"], ("port 80",), None),
        (["web", "worker"], ("port 80",), ["web"]),
    ],
)
async def test_a_worker_that_listens_is_a_suspect(changed, ports, expected):
    async with site() as running:
        before, after = (application(version, "good", "one-replica", 1) for version in (1, 2))
        await running.up(*before)
        await running.up(
            *(new if new["ID"] in changed else old for old, new in zip(before, after, strict=True))
        )
        state = running.app.world.state
        row = state.rows(RELEASES).get(running.app.release.id)
        row = replace(row, baseline=replace(row.baseline, open_ports={"worker": ports}))
        jobs = controls_for(row, state, lambda *_: None)
        assert (jobs and [job.parent_id for job in jobs]) == expected
