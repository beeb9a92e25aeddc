"""Every kind of release gets the verdict that its visitors would give, for every shape of application and history."""

import asyncio

import pytest

from nomadpy.feature_state.releases.release_trials import JobTrial
from nomadpy.server.applications.releases.judging import verdicts
from nomadpy.server.applications.releases.observing import baseline
from tests.support import selection
from tests.support.server.release_cases import CASES, OUTAGE_S, Case, check
from tests.support.server.release_site import application, config_of, site

pytestmark = pytest.mark.slow

SEED = selection.seeds(1)[0] if selection.LONG else 1


async def play(case):
    async with site(f"{case}-{SEED}") as running:

        def release(version, kind):
            return application(version, kind, case.shape, case.replicas)

        def begin_outage(alloc):
            if config_of(alloc)["version"] == 3 and not running.outage_until_s:
                running.outage_until_s = running.now_s + OUTAGE_S

        running.error_ratio = 0.05 if case.history == "background-errors" else 0
        await running.up(*release(1, "good"))
        await asyncio.sleep(30)
        if case.history == "after-failure":
            assert (await running.up(*release(2, "5xx"))).status == "failed"
        if case.history == "outside-outage":
            running.on_start = begin_outage
        running.fewest_serving = case.replicas
        result = await running.up(*release(3, case.kind), until="done")
        check(case, 3, result.status, running.running(), running.visits)
        assert running.fewest_serving == case.replicas or not case.overlaps


@pytest.mark.parametrize("case", CASES, ids=str)
async def test_the_verdict_matches_what_visitors_saw(case):
    await play(case)


async def _no_trials(*_):
    return {}


@pytest.mark.parametrize(
    ("owner", "name", "broken", "case"),
    [
        (JobTrial, "withholds", lambda *_: False, Case("4xx", "own-proxy", "clean")),
        (baseline, "plan_trials", _no_trials, Case("one-path", "four-replicas", "clean")),
        (verdicts, "MAX_CRASHES", 99, Case("crashing-worker", "one-replica", "clean")),
    ],
)
async def test_control_a_broken_build_is_caught(monkeypatch, owner, name, broken, case):
    monkeypatch.setattr(owner, name, broken)
    with pytest.raises(ExceptionGroup) as caught:
        await play(case)
    assert caught.group_contains(AssertionError)
