"""In random sequences of releases, outages, scaling, rotations and elections, every verdict is right and final.

Many sequences play against the judge alone, and fewer against whole servers.
"""

import asyncio
import contextlib

import pytest

from nomadpy.feature_state.releases.releases import of_stack
from nomadpy.models.calls import JobScale
from nomadpy.models.stacks.release import StoredRelease
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import NomadError
from nomadpy.server.applications.releases.judging import experiment, symptoms, verdicts
from nomadpy.server.applications.releases.observing import observer
from tests.support import selection
from tests.support.server.release_model import Model
from tests.support.server.release_sequences import (
    Event,
    Outcome,
    Round,
    Sequence,
    sequence,
    tally,
    violations,
)
from tests.support.server.release_site import application, site

pytestmark = pytest.mark.slow

FAILED = (191, 612, 768, 784, 903, 1258)
FAILED_ON_SERVERS = ()


def play_on_model(seeds):
    truths = {seed: Model(sequence(seed)).play() for seed in seeds}
    wrong = [text for seed, truth in truths.items() for text in violations(sequence(seed), truth)]
    return wrong, tally(truths.values())


async def cause(running, plan, event):
    await asyncio.sleep(event.at_s)
    world, end_s = running.app.world, running.now_s + event.length_s
    with contextlib.suppress(NomadError):
        if event.kind == "election":
            await (await world.has_leader()).raft.transfer_leadership(None)
        elif event.kind == "scale":
            request = JobScale(
                job_id="web", group="group", count=event.count if plan.overlaps else 1
            )
            await world.call(jobs.SCALE, request, at=await world.has_leader())
        else:
            running.truth.outages.append((running.now_s, end_s))
            name = "form_outage_until_s" if event.kind == "form-outage" else "outage_until_s"
            setattr(running, name, max(end_s, getattr(running, name)))
            if event.kind == "rotation":
                running.restart_all()


async def play_on_servers(plan):
    has_election = any(event.kind == "election" for entry in plan.rounds for event in entry.events)
    async with site(plan.seed, servers=3 if has_election else 1) as running:
        world, truth = running.app.world, running.truth

        async def attempts():
            state = (await world.has_leader()).store.snapshot()
            return [row.release for row in reversed(of_stack(state, "default", "app"))]

        running.error_ratio = plan.error_ratio
        running.visitors = plan.visitors
        await running.up(*application(1, "good", plan.shape, plan.replicas))
        await asyncio.sleep(15)
        for version, entry in enumerate(plan.rounds, 2):
            await asyncio.sleep(entry.pause_s)
            outcome = Outcome(version, entry.kind, running.now_s)
            truth.outcomes.append(outcome)
            await world.has_leader()
            await running.app.submit(*application(version, entry.kind, plan.shape, plan.replicas))
            async with asyncio.TaskGroup() as tasks:
                events = [tasks.create_task(cause(running, plan, event)) for event in entry.events]
                end_s = running.now_s + (entry.patience_s or 900)
                while not (release := (await attempts())[-1]).verdict and running.now_s < end_s:
                    await asyncio.sleep(1)
                for task in events:
                    task.cancel()
            assert release.verdict or entry.patience_s, f"the release is stuck: {release}"
            outcome.decided_s, outcome.is_overtaken = running.now_s, not release.verdict
            outcome.verdict, outcome.reason = (
                release.verdict or "unknown",
                " ".join(release.details),
            )
            if release.verdict:
                await world.has_leader()
                await running.wait()
                await asyncio.sleep(2)
                outcome.running = set(running.running()["web"])
                assert running.running().keys() == {"web", "worker"}, "a control still runs"
        wrong = list(violations(plan, truth))
        for outcome, release in zip(truth.outcomes, (await attempts())[1:], strict=True):
            if not outcome.is_overtaken and release.verdict != outcome.verdict:
                wrong.append(f"version {outcome.version}'s verdict changed to {release.verdict}")
            if release.reverts and release.verdict != "fail":
                wrong.append(f"version {outcome.version} was reverted, although it did not fail")
        return wrong


@pytest.mark.seeded
def test_the_judge_gets_every_verdict_right():
    wrong, outcomes = play_on_model(selection.seeds(2000 if selection.LONG else 40, failed=FAILED))
    print(dict(outcomes))
    assert wrong == []
    assert outcomes["good", "pass"]
    assert outcomes["bad", "fail"]


@pytest.mark.seeded
@pytest.mark.parametrize(
    "seed", selection.seeds(40 if selection.LONG else 1, failed=FAILED_ON_SERVERS)
)
async def test_the_servers_get_every_verdict_right(seed):
    assert await play_on_servers(sequence(seed)) == []


@pytest.mark.parametrize(
    ("owner", "name", "broken", "expected"),
    [
        (verdicts, "MAX_CRASHES", 99, "got no verdict"),
        (symptoms.Symptoms, "add", lambda *_: None, "passed despite"),
        (experiment.Experiment, "add", lambda self, *_: setattr(self, "failure", "x"), "failed: x"),
    ],
)
def test_control_a_broken_judge_is_caught(monkeypatch, owner, name, broken, expected):
    monkeypatch.setattr(owner, name, broken)
    assert any(expected in text for seed in range(200) for text in play_on_model([seed])[0])


@pytest.mark.parametrize(
    ("owner", "name", "broken", "rounds", "expected"),
    [
        (
            observer,
            "controls_for",
            lambda *_: None,
            [Round("good", 0, None, [Event("outage", 15, 20)])],
            "failed",
        ),
        (
            StoredRelease,
            "has_passed",
            True,
            [Round("crashing-worker", 0, 10, []), Round("5xx", 0, None, [])],
            "versions {2} run",
        ),
    ],
)
async def test_control_a_broken_server_is_caught(
    monkeypatch, owner, name, broken, rounds, expected
):
    monkeypatch.setattr(owner, name, broken)
    assert expected in " ".join(await play_on_servers(Sequence(0, "one-replica", 0, rounds)))
