"""Which 4xx responses count as broken, in generated traffic whose cause is known."""

import random

import msgspec
import pytest

from nomadpy.agent.ingress.requests.broken_pages import BrokenPages
from nomadpy.agent.ingress.requests.history import RequestHistory
from nomadpy.agent.ingress.requests.lines import sample
from nomadpy.models.network.request_summary import Counts, PathCounts, Summary
from nomadpy.models.network.requests import LoggedRequest, NodeFiguresRequest
from tests.support.agent.access_lines import line

START = 1_800_000_000
HOUR = 3600
CDN = "198.51.100.1"
STRANGER = "203.0.113.66"
SEEDS = range(3)
PAGES = (
    ("GET", "/", 200, 0),
    ("GET", "/about", 200, 0),
    ("GET", "/notes/{id}", 404, 0.2),
    ("GET", "/api/me", 401, 0.5),
    ("POST", "/login", 401, 0.3),
    ("GET", "/static/app.js", 200, 0),
)
"""The method and path, and the status of some share of the requests. The others get 200."""
VISITS = 600
"""The requests before the release, and again after it."""


def request(time_s, path="/", status=200, client=CDN, instance="old", method="GET", service="web"):
    return LoggedRequest(
        time=int((START + time_s) * 10**9),
        namespace="default",
        service=service,
        client=client,
        method=method,
        path=path,
        status=status,
        alloc_id=instance,
    )


class Site:
    """Visitors at random times, with a release halfway through. `gap_s` is the mean time between their requests."""

    def __init__(self, seed, gap_s, is_behind_cdn):
        self.rng = random.Random(seed)
        self.gap_s = gap_s
        self.is_behind_cdn = is_behind_cdn
        self.release_s = VISITS * gap_s
        self.requests = []

    def add(self, time_s, method, path, status, client):
        path = path.format(id=self.rng.randrange(10**6), word=self.rng.choice(("env", "wp-admin")))
        instance = "old" if time_s < self.release_s else "new"
        client = CDN if self.is_behind_cdn else client
        self.requests.append(request(time_s, path, status, client, instance, method))

    def visit(self, status_after_release=lambda path: None):
        for _ in range(2 * VISITS):
            time_s = self.rng.uniform(0, 2 * self.release_s)
            method, path, rejection, share = self.rng.choice(PAGES)
            status = rejection if self.rng.random() < share else 200
            if time_s >= self.release_s:
                status = status_after_release(path) or status
            self.add(time_s, method, path, status, f"192.0.2.{self.rng.randrange(200)}")

    def broken(self):
        pages = BrokenPages()
        return list(filter(pages.observe, sorted(self.requests, key=lambda row: row.time)))


@pytest.fixture(params=[(0.2, False), (0.2, True), (60, False), (60, True)], ids=str)
def sites(request):
    return [Site(seed, *request.param) for seed in SEEDS]


@pytest.mark.parametrize("status", [400, 403, 404])
def test_a_release_that_rejects_everything_is_counted(sites, status):
    for site in sites:
        site.visit(lambda _: status)
        broken = site.broken()
        assert {row.alloc_id for row in broken} == {"new"}
        assert len(broken) > 0.6 * VISITS
        assert not any(row.path.endswith(".js") for row in broken)


def test_a_quiet_site_that_rejects_everything_is_noticed_within_twenty_requests():
    for seed in SEEDS:
        site = Site(seed, 60, is_behind_cdn=True)
        site.visit(lambda _: 400)
        first_ns = site.broken()[0].time
        assert sum(row.alloc_id == "new" and row.time < first_ns for row in site.requests) < 20


@pytest.mark.parametrize(
    ("page", "status"), [("/about", 404), ("/notes/{id}", 404), ("/login", 403), ("/api/me", 401)]
)
def test_a_release_that_breaks_one_page_is_counted_for_that_page_only(sites, page, status):
    for site in sites:
        site.visit(lambda path: status if path == page else None)
        broken = site.broken()
        assert broken
        assert all(row.path.startswith(page.removesuffix("{id}")) for row in broken)


@pytest.mark.parametrize(
    ("page", "status"), [("/about", 410), ("/about", 429), ("/", 499), ("/static/app.js", 404)]
)
def test_deliberate_statuses_and_renamed_assets_are_not_counted(sites, page, status):
    for site in sites:
        site.visit(lambda path: status if path == page else None)
        assert not site.broken()


@pytest.mark.parametrize("is_constant", [False, True])
@pytest.mark.parametrize(
    "attempt",
    [
        ("GET", "/{word}", 404),
        ("GET", "/", 400),
        ("GET", "/notes/{id}", 404),
        ("GET", "/api/me", 401),
        ("POST", "/login", 401),
    ],
    ids=str,
)
def test_a_stranger_with_bad_requests_is_not_counted(sites, attempt, is_constant):
    for site in sites:
        site.visit()
        end_s = 2 * site.release_s
        for _ in range(10):
            start_s = site.rng.uniform(0, end_s)
            for _ in range(100):
                burst_s = start_s + site.rng.uniform(0, 10)
                time_s = site.rng.uniform(0, end_s) if is_constant else burst_s
                site.add(time_s, *attempt, STRANGER)
        assert not site.broken()


def working(path="/", **fields):
    pages = BrokenPages(max_pages=100)
    for time_s in range(-60, 0):
        pages.observe(request(time_s, path, **fields))
    return pages


@pytest.mark.parametrize(
    ("path", "status", "client", "is_counted"),
    [
        pytest.param("/", 400, CDN, True, id="a changed setting"),
        pytest.param("/", 400, STRANGER, False, id="a stranger at night"),
        pytest.param("/api/me", 401, CDN, False, id="an expired session"),
        pytest.param("/notes/7", 404, CDN, False, id="a deleted note"),
    ],
)
def test_one_client_counts_without_a_release_only_if_it_cannot_be_at_fault(
    path, status, client, is_counted
):
    pages = working(path)
    verdicts = [pages.observe(request(time_s, path, status, client)) for time_s in range(600)]
    assert any(verdicts) == is_counted


def test_the_redirect_to_https_does_not_make_a_missing_path_a_page():
    pages = working("/wp-admin", status=301, instance="")
    assert not any(pages.observe(request(time_s, "/wp-admin", 404)) for time_s in range(600))


def test_a_slow_rollout_does_not_make_its_rejections_usual():
    pages = working()
    for time_s in range(600):
        is_old = time_s % 4 == 0
        pages.observe(request(time_s, "/", *((200, CDN, "old") if is_old else (400, CDN, "new"))))
    assert any(pages.observe(request(time_s, "/", 400, CDN, "new")) for time_s in range(600, 620))


@pytest.mark.parametrize(("other_status", "hours"), [(200, 1), (404, 24)])
def test_a_removed_page_counts_for_an_hour_and_a_broken_site_for_a_day(other_status, hours):
    pages = working()
    counted_s = []
    for time_s in range(0, 30 * HOUR, 30):
        pages.observe(request(time_s, "/other", other_status, instance="new"))
        if pages.observe(request(time_s, "/", 404, instance="new")):
            counted_s.append(time_s)
    assert counted_s[-1] == pytest.approx(hours * HOUR, abs=300)


def test_a_service_that_serves_every_path_displaces_no_page_in_use():
    pages = working()
    rng = random.Random(1)
    for service in ("web", "other") * 500:
        pages.observe(request(0, "/" + "".join(rng.choices("ghijklmn", k=9)), service=service))
        assert pages.page_count <= 100
    assert any(pages.observe(request(time_s, "/", 400, instance="new")) for time_s in range(10))


def test_sampled_lines_are_judged_in_order_of_time_and_counted_by_weight():
    history = RequestHistory()
    mixed = [line(START + n / 2, "/", 400 if n % 2 else 200) for n in range(200)]
    assert not history.add(sample(mixed))
    history.add(sample([line(START + 100 + n / 200, "/", 400) for n in range(4000)]))
    query = NodeFiguresRequest(namespace="default", services=("web",), since_s=START + 115)
    web = history.query(query).services["web"]
    assert (web.total.requests, web.total.errors, web.total.broken) == (1000, 0, 1000)
    assert [web.paths[key].broken for key in web.failing(9)] == [1000]


class ReleasedCounts(msgspec.Struct, array_like=True):
    """As in 0.4.0."""

    requests: int = 0
    errors: int = 0
    slow: int = 0
    max_ms: int = 0
    latencies: dict[int, int] = {}


class ReleasedPathCounts(ReleasedCounts, array_like=True):
    example: str = ""


class ReleasedSummary(msgspec.Struct, array_like=True):
    total: ReleasedCounts
    paths: dict[tuple[str, str, str], ReleasedPathCounts]


def test_summaries_are_exchanged_with_the_previous_release_in_both_directions():
    key = ("GET", "a.example.org", "/")
    counts = (9, 2, 1, 30, {4: 9})
    released = ReleasedSummary(ReleasedCounts(*counts), {key: ReleasedPathCounts(*counts, "/")})
    current = Summary(Counts(*counts, broken=3), {key: PathCounts(*counts, "/", broken=3)})
    encode, decode = msgspec.msgpack.encode, msgspec.msgpack.decode
    assert decode(encode(current), type=Summary) == current
    assert decode(encode(current), type=ReleasedSummary) == released
    expected = Summary(Counts(*counts), {key: PathCounts(*counts, "/")})
    assert decode(encode(released), type=Summary) == expected
