"""Real traffic fails a release only if it clearly fails more than before."""

import random
from collections import Counter

import pytest

from nomadpy.models.network.requests import ClientRequests, PathRequests, ServiceRequests
from nomadpy.models.stacks.calls import NO_RESPONSE
from nomadpy.server.applications.releases.judging import TrafficJudge, UrlJudge, traffic_baseline


def visitors(ratio, *, rate=10, clients=50, path="/", during=range(1000)):
    def second(now, chance):
        for _ in range(int(rate) + (chance.random() < rate % 1)):
            yield (
                f"{clients}-{chance.randrange(clients)}",
                path,
                now in during and chance.random() < ratio,
            )

    return second


class Log:
    def __init__(self):
        self.requests, self.errors = Counter(), Counter()

    def add(self, sources, now, chance):
        for client, path, failed in (
            request for source in sources for request in source(now, chance)
        ):
            self.requests.update(["", client, path])
            self.errors.update(["", client, path] if failed else [])

    def figures(self):
        def counts(key):
            return {"requests": self.requests[key], "errors": self.errors[key]}

        paths = [
            PathRequests(method="GET", host="h", path=key, **counts(key))
            for key in self.requests
            if key[:1] == "/"
        ]
        clients = [
            ClientRequests(key=key, failed_paths=1, **counts(key))
            for key, _ in self.errors.most_common()
            if "-" in key
        ]
        failing = [path for path in paths if path.errors]
        return ServiceRequests(
            service="web",
            busiest_paths=paths,
            failing_paths=failing,
            failing_clients=clients[:5],
            **counts(""),
        )


def seconds_until_failure(before, after, seed):
    chance = random.Random(seed)
    minutes, seconds, log = Log(), Log(), Log()
    for now in range(100):
        minutes.add(before, now, chance)
        seconds.add(before if now >= 80 else (), now, chance)
    judge = TrafficJudge(traffic_baseline(minutes.figures(), seconds.figures()), 0)
    for now in range(180):
        log.add(after, now, chance)
        judge.observe(log.figures(), now + 1)
        if judge.failure:
            return now + 1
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
    "a quiet site": ([visitors(0, rate=1)], [visitors(1, rate=1)], 40),
}


@pytest.mark.parametrize("name", INNOCENT)
def test_a_release_is_not_blamed_for(name):
    assert {seconds_until_failure(*INNOCENT[name], seed) for seed in range(5)} == {None}


@pytest.mark.parametrize("name", GUILTY)
def test_a_release_fails_if_it_breaks(name):
    before, after, limit_s = GUILTY[name]
    assert max(seconds_until_failure(before, after, seed) for seed in range(5)) <= limit_s


@pytest.mark.parametrize(
    ("last", "failure"),
    [
        ([NO_RESPONSE], "http://a/ worked before, but did not respond for 60s"),
        ([200], ""),
        ([], ""),
    ],
)
def test_a_url_that_stops_responding_has_a_minute_to_recover(last, failure):
    judge = UrlJudge("http://a/")
    for now_s in range(60):
        judge.observe([NO_RESPONSE], now_s)
    assert judge.is_in_doubt
    assert not judge.failure
    judge.observe(last, 60)
    assert judge.failure == failure
