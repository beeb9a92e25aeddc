"""Slow starts, quiet sites and unreliable dependencies get the right verdict, and a pass names what it could not see."""

import random

import pytest

from nomadpy.models.network.requests import LoggedRequest
from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.release import Baseline, ReleaseEvidence, StackRelease
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging.verdicts import OUTAGE_NOTE, Judge
from nomadpy.server.applications.releases.observing.baseline import traffic_baseline
from nomadpy.server.applications.releases.observing.tallies import tallies_of
from tests.support.server.release_site import application, site

FRONT_PAGE = "GET /"
ORDERS = "POST /orders"


def watch(rates, status, *, shape="routed", visitors=20, seed=0, fields=lambda _now_s: {}):
    """Return the judgment that ends a watch.

    `rates` has each path's requests per second, or a function of the time that returns them. `status` takes a path, the time,
    and whether the new version serves the request. The release happens at time 0.
    """
    chance = random.Random(seed)

    def requests_at(now_s, instances):
        for name, rate in rates.items():
            method, path = name.split()
            per_s = rate(now_s) if callable(rate) else rate
            for _ in range(int((now_s + 101) * per_s) - int((now_s + 100) * per_s)):
                instance = chance.choice(instances)
                front = "new" if shape == "own-proxy" else instance
                if shape == "two-tiers":
                    front = chance.choice(instances)
                yield LoggedRequest(
                    time=0,
                    namespace="default",
                    service="web",
                    client=str(chance.randrange(visitors)),
                    method=method,
                    path=path,
                    status=status(name, now_s, instance == "new"),
                    alloc_id=front,
                )

    earlier = [request for now_s in range(-100, 0) for request in requests_at(now_s, ["old"])]
    baseline = Baseline(traffic={"web": traffic_baseline(earlier)})
    release = StackRelease(id="r", namespace="default", stack="app")
    judge = Judge(ReleaseEvidence(release=release, baseline=baseline, trials={}, observations=()))
    idle = "impossible" if shape == "volume" else "none"

    def has_worked(service, path):
        return path in baseline.traffic[service].working_paths

    for now_s in range(200):
        has_control = judge.judgment.needs_control
        requests = list(requests_at(now_s, ["new", "old"] if has_control else ["new"]))
        observation = Observation(
            time=now_s * SECOND,
            stage="watch",
            tallies=tallies_of(requests, {"new": "web", "old": "web"}, {"old"}, has_worked),
            control="serving" if has_control else idle,
            has_backend_control=shape in ("own-proxy", "two-tiers"),
            **fields(now_s),
        )
        judge.add(observation)
        if judge.judgment.verdict:
            break
    return judge.judgment


@pytest.mark.parametrize(("start_s", "verdict"), [(25, "pass"), (200, "fail")])
def test_a_backend_gets_time_to_start_while_its_proxy_serves_the_front_page(start_s, verdict):
    def status(path, now_s, is_new):
        return 502 if is_new and path == ORDERS and now_s < start_s else 200

    assert watch({FRONT_PAGE: 3, ORDERS: 2}, status, shape="volume").verdict == verdict


def test_errors_from_an_excused_outage_do_not_fail_a_release_once_the_excuse_expires():
    def status(path, now_s, _is_new):
        return 500 if path == ORDERS and 5 <= now_s < 20 else 200

    def fields(now_s):
        return {"stopped": "the database was down"} if 5 <= now_s < 20 else {}

    rates = {FRONT_PAGE: 3, ORDERS: lambda now_s: 0 if 20 <= now_s < 70 else 1}
    assert watch(rates, status, shape="volume", fields=fields).verdict == "pass"


@pytest.mark.parametrize("seed", range(5))
def test_an_unreliable_dependency_does_not_fail_a_release_behind_its_own_proxy(seed):
    chance = random.Random(seed)

    def status(path, now_s, _is_new):
        return 500 if path == ORDERS and now_s >= 0 and chance.random() < 0.85 else 200

    assert watch({ORDERS: 1}, status, shape="own-proxy", seed=seed).verdict == "unknown"


def test_a_path_that_has_always_failed_is_not_mistaken_for_an_outage():
    def status(path, _now_s, is_new):
        return 500 if path == "GET /legacy" or (is_new and path == ORDERS) else 200

    for seed in range(5):
        judgment = watch({FRONT_PAGE: 1, "GET /legacy": 1, ORDERS: 0.25}, status, seed=seed)
        assert (judgment.verdict, OUTAGE_NOTE in judgment.notes) == ("fail", False)


@pytest.mark.parametrize(("shape", "verdict"), [("routed", "fail"), ("volume", "unknown")])
def test_the_only_user_finds_a_bug_on_a_path_without_earlier_requests(shape, verdict):
    def status(path, _now_s, is_new):
        return 500 if is_new and path == ORDERS else 200

    rates = {FRONT_PAGE: 0.2, ORDERS: lambda now_s: 0.5 if now_s >= 0 else 0}
    assert watch(rates, status, shape=shape, visitors=1).verdict == verdict


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("shape", ["routed", "volume"])
@pytest.mark.parametrize(
    ("bug", "typos", "verdict"),
    [("logins", 0.3, "fail"), ("orders", 0.3, "fail"), (None, 0.3, "pass"), (None, 0.5, "pass")],
)
def test_wrong_passwords_neither_hide_a_bug_nor_look_like_one(shape, bug, typos, verdict, seed):
    chance = random.Random(seed)

    def status(path, now_s, is_new):
        if path == "POST /login":
            return 401 if (is_new and bug == "logins") or chance.random() < typos else 303
        return 500 if is_new and bug == "orders" and path == ORDERS and now_s % 2 else 200

    rates = {FRONT_PAGE: 1, ORDERS: 1, "POST /login": 1}
    assert watch(rates, status, shape=shape, seed=seed).verdict == verdict


@pytest.mark.parametrize("seed", range(5))
def test_the_usual_conflicts_of_a_control_do_not_excuse_server_errors(seed):
    chance = random.Random(seed)

    def status(path, _now_s, is_new):
        if path != ORDERS:
            return 200
        if is_new and chance.random() < 0.45:
            return 500
        return 409 if chance.random() < 0.25 else 200

    assert watch({FRONT_PAGE: 1, ORDERS: 1}, status, seed=seed).verdict == "fail"


def test_a_provider_that_was_flaky_and_has_recovered_excuses_no_errors():
    def status(path, now_s, is_new):
        was_flaky = -85 <= now_s < -25 and now_s % 10 < 4
        is_broken = is_new and now_s % 3 == 0
        return 500 if path == ORDERS and (was_flaky or is_broken) else 200

    assert watch({FRONT_PAGE: 2, ORDERS: 1}, status).verdict != "pass"


@pytest.mark.parametrize("seed", range(5))
def test_a_path_that_fails_a_quarter_of_the_time_does_not_pass(seed):
    chance = random.Random(seed)

    def status(path, _now_s, is_new):
        return 500 if is_new and path == ORDERS and chance.random() < 0.25 else 200

    assert watch({FRONT_PAGE: 3, ORDERS: 2}, status, seed=seed).verdict != "pass"


@pytest.mark.parametrize("seed", range(5))
def test_stray_errors_do_not_make_a_short_burst_last(seed):
    chance = random.Random(seed)

    def status(_path, now_s, _is_new):
        return 500 if 10 <= now_s < 14 or chance.random() < 0.02 else 200

    assert watch({FRONT_PAGE: 2, ORDERS: 2}, status, shape="volume", seed=seed).verdict == "pass"


@pytest.mark.parametrize(
    ("idle_paths", "notes"),
    [
        ((), ()),
        ((FRONT_PAGE,), ()),
        (
            (ORDERS,),
            ("The watch saw no request for POST /orders, so it could not judge that path.",),
        ),
        (
            (FRONT_PAGE, ORDERS),
            ('The watch saw no visitor\'s request to "web", so it could not judge any.',),
        ),
    ],
)
def test_a_pass_names_the_requests_that_the_watch_did_not_see(idle_paths, notes):
    rates = {FRONT_PAGE: 1, ORDERS: 1} | dict.fromkeys(idle_paths, lambda now_s: int(now_s < 0))
    judgment = watch(rates, lambda *_: 200)
    assert (judgment.verdict, judgment.notes) == ("pass", notes)


async def test_a_pass_says_that_requests_to_a_published_port_were_not_seen():
    async with site() as running:
        await running.up(*application(1, "good", "published-port", 1))
        release = await running.up(*application(2, "one-path", "published-port", 1), until="done")
        assert release.verdict == "pass"
        assert release.details[0].startswith("On published port 18080, only the front page was")


def test_a_bug_is_found_behind_a_proxy_once_the_outage_that_hid_it_has_ended():
    def status(path, now_s, is_new):
        return 500 if 0 <= now_s < 15 or (is_new and path == ORDERS) else 200

    assert watch({FRONT_PAGE: 3, ORDERS: 2}, status, shape="own-proxy").verdict == "fail"


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(("cause", "verdict"), [("backend", "fail"), ("outage", "pass")])
def test_a_front_end_control_that_calls_the_new_backend_does_not_excuse_it(cause, verdict, seed):
    def status(path, now_s, is_new):
        is_broken = is_new if cause == "backend" else 0 <= now_s < 70
        return 500 if is_broken and path == ORDERS else 200

    rates = {FRONT_PAGE: 2, ORDERS: 0.6}
    assert watch(rates, status, shape="two-tiers", seed=seed).verdict == verdict
