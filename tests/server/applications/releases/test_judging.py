"""Requests are a symptom only if they clearly fail more than before."""

import random

import pytest

from nomadpy.models.network.requests import LoggedRequest
from nomadpy.models.stacks.calls import NO_RESPONSE
from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.release import Baseline, ReleaseEvidence, StackRelease
from nomadpy.server.applications.releases.judging.symptoms import Symptoms
from nomadpy.server.applications.releases.judging.verdicts import judge
from nomadpy.server.applications.releases.observing.baseline import traffic_baseline
from nomadpy.server.applications.releases.observing.tallies import tallies_of


def visitors(ratio, *, rate=10, clients=50, path="/", during=range(1000)):
    def second(now, chance):
        for _ in range(int(rate) + (chance.random() < rate % 1)):
            yield (
                f"{clients}-{chance.randrange(clients)}",
                path,
                now in during and chance.random() < ratio,
            )

    return second


def logged(sources, now, chance):
    return [
        LoggedRequest(
            time=now,
            namespace="",
            service="web",
            client=client,
            path=path,
            status=500 if failed else 200,
        )
        for source in sources
        for client, path, failed in source(now, chance)
    ]


def seconds_until_failure(before, after, seed):
    chance = random.Random(seed)
    earlier = [request for now in range(100) for request in logged(before, now, chance)]
    symptoms = Symptoms(Baseline(traffic={"web": traffic_baseline(earlier)}))
    for now in range(180):
        tallies = tallies_of(logged(after, now, chance), {"": "web"}, (), lambda *_: True)
        symptom = symptoms.add(Observation(time=0, stage="watch", tallies=tallies), now)
        if symptom and symptom.is_lasting:
            return now
    return None


USUAL = visitors(0.02)
INNOCENT = {
    "background errors": ([USUAL], [USUAL]),
    "many earlier errors": ([visitors(0.4)], [visitors(0.4)]),
    "an outage that had just begun": ([visitors(1, during=range(80, 100))], [visitors(1)]),
    "a handful of requests": ([visitors(0, rate=1)], [visitors(1, rate=0.02)]),
    "a short burst": ([USUAL], [visitors(1, during=range(21, 25))]),
    "one visitor on a broken path": ([USUAL], [USUAL, visitors(1, rate=50, clients=1, path="/x")]),
    "one visitor on a busy path": ([USUAL], [USUAL, visitors(1, rate=50, clients=1)]),
    "one visitor on a quiet site": ([], [visitors(1, rate=50, clients=1)]),
    "a path that always failed now and then": (
        [visitors(0), visitors(0.3, rate=2, path="/x")],
        [visitors(0), visitors(0.3, rate=2, path="/x")],
    ),
    "more visitors on a broken path": (
        [USUAL, visitors(1, rate=0.2, path="/x")],
        [USUAL, visitors(1, path="/x")],
    ),
}
GUILTY = {
    "everything": ([USUAL], [visitors(1)], 8),
    "a third of the requests": ([USUAL], [visitors(0.33)], 60),
    "one busy path": ([USUAL, visitors(0, path="/x")], [USUAL, visitors(1, path="/x")], 8),
    "behind a CDN": ([visitors(0.02, clients=1)], [visitors(1, clients=1)], 8),
    "after two minutes": ([USUAL], [visitors(1, during=range(120, 180))], 130),
    "one quiet path": (
        [USUAL, visitors(0, rate=0.5, path="/x")],
        [USUAL, visitors(1, rate=0.5, path="/x")],
        40,
    ),
    "one path, after an outage": (
        [visitors(1, during=range(60)), visitors(0, rate=3, path="/x")],
        [USUAL, visitors(1, rate=3, path="/x")],
        8,
    ),
    "half of one path": (
        [USUAL, visitors(0, rate=3, path="/x")],
        [USUAL, visitors(0.5, rate=3, path="/x")],
        25,
    ),
    "half of one path, behind a CDN": (
        [visitors(0, rate=3, clients=1), visitors(0, rate=2, clients=1, path="/x")],
        [visitors(0, rate=3, clients=1), visitors(0.5, rate=2, clients=1, path="/x")],
        25,
    ),
    "a quiet site": ([visitors(0, rate=1)], [visitors(1, rate=1)], 40),
}


@pytest.mark.parametrize("name", INNOCENT)
def test_a_release_is_not_blamed_for(name):
    assert {seconds_until_failure(*INNOCENT[name], seed) for seed in range(5)} == {None}


@pytest.mark.parametrize("name", GUILTY)
def test_a_release_fails_if_it_breaks(name):
    before, after, limit_s = GUILTY[name]
    assert max(seconds_until_failure(before, after, seed) for seed in range(5)) <= limit_s


@pytest.mark.parametrize(("status", "lasts_s"), [(500, 6), (NO_RESPONSE, 60)])
def test_a_url_gets_longer_to_recover_if_its_service_may_be_starting(status, lasts_s):
    symptoms = Symptoms(Baseline())
    failing = Observation(time=0, stage="watch", failing_urls={"http://a/": status})
    seen = [symptoms.add(failing, now_s) for now_s in range(lasts_s + 1)]
    assert [symptom.is_lasting for symptom in seen] == [False] * lasts_s + [True]
    assert symptoms.add(Observation(time=0, stage="watch"), lasts_s + 1) is None


def test_time_without_a_leader_does_not_complete_a_watch():
    def verdict(times_s):
        observations = tuple(Observation(time=time_s * 10**9, stage="watch") for time_s in times_s)
        release = StackRelease(id="r", namespace="default", stack="app")
        evidence = ReleaseEvidence(
            release=release, baseline=Baseline(), trials={}, observations=observations
        )
        return judge(evidence).verdict

    assert verdict([0, 2, 4, 90]) is None
    assert verdict([0, 2, 4, *range(90, 110, 2)]) == "pass"
