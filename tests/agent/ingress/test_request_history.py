"""Grouping, sampling, retention and search, checked against the requests that each test generates."""

import random
import re
import string

import pytest

from nomadpy.agent.ingress.requests.files import read_backward, read_forward
from nomadpy.agent.ingress.requests.grouping import client_key
from nomadpy.agent.ingress.requests.history import RequestHistory
from nomadpy.agent.ingress.requests.lines import sample
from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.requests import NodeFiguresRequest
from tests.support.agent.access_lines import line

START = 1_800_000_000


def figures(history, service="web", since_s=0, **fields):
    return history.query(
        NodeFiguresRequest(namespace="default", services=(service,), since_s=since_s, **fields)
    )


def random_path(rng):
    return "/" + "".join(rng.choices(string.ascii_lowercase, k=12))


@pytest.mark.parametrize(
    ("path", "group"),
    [
        ("/", "/"),
        ("/api/v2/oauth2/notes/17/", "/api/v2/oauth2/notes/:id/"),
        ("/u/7a6f2c1e-0d5c-4b43-9d2e-2f7f9f4a0f11", "/u/:id"),
        ("/static/app.3f9a1c7e.js", "/static/:id.js"),
        ("/users/ada@example.org/edit", "/users/:id.org/edit"),
        ("/%3Cscript%3E/@everyone", "/:id/:id"),
        ("/a/b/c/d/e/f/g/h", "/a/b/c/d/e/f/..."),
    ],
)
def test_ids_and_unusual_text_are_grouped(path, group):
    assert path_group(path) == group


def test_an_ipv6_network_is_one_client():
    assert client_key("2001:db8::1") == client_key("2001:db8::2") != client_key("2001:db8:1::1")


def test_a_flood_is_sampled_without_hiding_a_rare_error_or_a_quiet_service():
    rng = random.Random(1)
    latencies = [rng.randrange(1, 900) for _ in range(10_000)]
    lines = [line(START, random_path(rng), ms=ms) for ms in latencies]
    lines += [line(START, "/broken", 500), line(START, "/slow", ms=8000), line(START, service="b")]
    rng.shuffle(lines)
    chosen = list(sample(lines))
    assert len(chosen) == 103
    history = RequestHistory()
    history.add(chosen)

    web = figures(history).services["web"]
    assert (web.total.requests, web.total.errors, web.sampled) == (10_002, 1, True)
    assert [key[2] for key in web.failing(9) + web.slowest(1)] == ["/broken", "/slow"]
    assert web.total.percentile_ms(95) == pytest.approx(sorted(latencies)[9500], rel=0.1)
    assert len(web.paths) <= 60
    quiet = figures(history, "b").services["b"]
    assert (quiet.total.requests, quiet.sampled) == (1, False)


def test_old_intervals_are_merged_without_losing_requests_and_expire_after_a_day():
    history = RequestHistory()
    end_s = START + 30 * 3600
    for time_s in range(START, end_s, 300):
        history.add(sample([line(time_s)]))
    for hours in (1, 3, 24):
        summary = figures(history, since_s=end_s - hours * 3600).services["web"]
        assert summary.total.requests == 12 * hours
    assert not figures(history, until_s=end_s - 25 * 3600).services["web"].total.requests


def test_only_the_largest_service_loses_history_when_memory_runs_out():
    rng = random.Random(1)
    history = RequestHistory(max_bytes=20_000)
    history.add(sample([line(START, service="quiet")]))
    for time_s in range(START, START + 300, 5):
        history.add(sample([line(time_s, random_path(rng)) for _ in range(30)]))
        assert history.size_bytes <= 20_000
    assert figures(history).complete_since_s > START
    assert figures(history, "quiet").services["quiet"].total.requests == 1


def test_damaged_lines_are_skipped_or_yield_printable_text():
    rng = random.Random(1)
    lines = []
    for _ in range(3000):
        damaged = bytearray(line(START + rng.randrange(60), "/notes/17/export"))
        position = rng.randrange(len(damaged))
        damaged[position : position + rng.randrange(4)] = rng.randbytes(rng.randrange(4))
        lines.append(bytes(damaged))
    requests = list(sample(lines))
    assert 0 < len(requests) < len(lines)
    RequestHistory().add(requests)
    for request, _ in requests:
        assert re.fullmatch(r"[!-~]+", request.method + request.host + request.path)
        assert re.fullmatch(r"[\w./:~-]+", path_group(request.path), re.ASCII)


def test_lines_are_read_whole_in_both_directions(tmp_path):
    lines = [b"x" * length for length in range(1, 40)]
    path = tmp_path / "log"
    path.write_bytes(bytes(100) + b"\n".join([*lines, b"unfinished"]))
    assert [text for batch, _ in read_forward(path, 0) for text in batch] == lines
    for size in range(41, 90):
        assert [text for batch in read_backward(path, size) for text in batch][:0:-1] == lines
