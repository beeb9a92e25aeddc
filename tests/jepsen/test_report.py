"""Reports and their index, and the web server that shows them."""

import contextlib
import http.client
import itertools
import re
import socket
import threading
from collections.abc import Iterator
from html import escape
from pathlib import Path

import msgspec
import pytest
from jepsen_style.checkers.performance import failures
from jepsen_style.reports import charts
from jepsen_style.reports.analysis import judge
from jepsen_style.reports.report import write_index, write_report
from jepsen_style.reports.serve import MAX_AT_ONCE, Store
from jepsen_style.runner import Options, Run

from nomadpy.demo.client import until
from nomadpy.faults.checkers.register import check_register
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import OBSERVER, Op
from nomadpy.faults.reports.charts import LEFT, MAX_SHAPES, RIGHT, WIDTH, Axis, fault_lanes
from tests.support.faults.histories import MS, call, event, history, read, write


def test_a_report_is_one_file_that_shows_the_verdict_and_escapes_what_it_shows(
    tmp_path: Path,
) -> None:
    ops = history(
        write(1, 0, 1, 0, 10, "<script>"),
        write(1, 10, 12, 10, 20, "b"),
        read(2, 1013, 1014, 10, "<script>"),
        event(2, "start", "kill-leader"),
        event(9, "stop", "kill-leader"),
        call(1, 2000, 2001, "cas", key="x", cas=20, value="c", version=30, phase="liveness"),
    )
    run = Run(
        options=Options(nemeses=["kill-leader"], command="python run.py"),
        nodes=["n1"],
        began_ns=1_700_000_000_000_000_000,
        version="1",
    )
    results = judge(run, ops, {})
    directory = tmp_path / "register" / "one"
    directory.mkdir(parents=True)
    page = write_report(directory, run, ops, results, {"n1": "2023-11-14T22:13:20.5Z <b>\n"})
    text = page.read_text()
    assert "class=invalid" in text
    assert "<script" not in text
    assert "&lt;b&gt;" in text
    assert "http" not in text.replace("http://www.w3.org/2000/svg", "")
    (directory / "run.json").write_bytes(msgspec.json.encode(run))
    verdicts = {"valid": False, "results": results}
    (directory / "results.json").write_bytes(msgspec.json.encode(verdicts))
    assert "register/one/report.html" in write_index(tmp_path).read_text()


def test_report_starts_with_guarantees_and_failures_per_fault(
    tmp_path: Path,
) -> None:
    conflict = call(2, 20, 21, "cas", "fail", key="x", cas=5, value="c", version=10, got="a")
    ops = history(
        write(1, 0, 1, 0, 10, "a"),
        event(10, "start", "kill-leader"),
        conflict,
        call(3, 22, 23, "read", "fail", key="x"),
        call(4, 24, 30, "cas", "info", key="x", cas=10, value="d"),
        event(40, "stop", "kill-leader"),
        call(5, 50, 51, "read", "fail", key="x"),
    )
    during, baseline = failures(ops)
    assert (during.fault, during.requests, during.failed, during.unknown) == (
        "kill-leader",
        3,
        1,
        1,
    )
    assert (baseline.fault, baseline.requests, baseline.failed, baseline.unknown) == ("", 2, 1, 0)
    run = Run(
        options=Options(nemeses=["kill-leader"], mutation="stale-reads"),
        nodes=["n1"],
        began_ns=1_700_000_000_000_000_000,
        version="1",
    )
    results = judge(run, ops, {})
    directory = tmp_path / "register" / "one"
    directory.mkdir(parents=True)
    text = write_report(directory, run, ops, results, {}).read_text()
    first = text.partition("<svg")[0]
    assert "Reads and check-and-set writes are linearizable" in first
    assert "Failed requests: 1 during kill-leader, 1 without a fault." in first
    assert "Unknown outcome: 1 during kill-leader." in first
    assert "slowest (ms)" in text
    (directory / "run.json").write_bytes(msgspec.json.encode(run))
    (directory / "results.json").write_bytes(
        msgspec.json.encode({"valid": True, "results": results})
    )
    assert "mutation: stale-reads" in write_index(tmp_path).read_text()


def leader_report(at: int, node: str, leader: str) -> list[Op]:
    return [Op(time=at * MS, type="info", process=OBSERVER, f="leader", node=node, value=leader)]


def test_failures_count_against_a_fault_until_its_server_responds() -> None:
    ops = history(
        leader_report(1, "n1", "n1"),
        leader_report(1, "n2", "n1"),
        event(1000, "start", "kill-leader"),
        leader_report(1010, "n1", "?"),
        event(5000, "stop", "kill-leader"),
        call(1, 6000, 6001, "read", "fail", key="x"),
        leader_report(6500, "n1", ""),
        call(1, 6600, 6601, "read", "info", key="x"),
        leader_report(7000, "n1", "n2"),
        call(1, 8000, 8001, "read", "fail", key="x"),
    )
    during, baseline = failures(ops)
    assert (during.failed, during.unknown) == (1, 1)
    assert (baseline.failed, baseline.unknown) == (1, 0)


@pytest.mark.parametrize(
    ("words", "targets"),
    [
        ("server-2", "server-2"),
        ("a -/-> b; a -/-> c; b -/-> a; c -/-> a", "a"),
        ("b -/-> a; c -/-> a", "a"),
        ("a -/-> c; b -/-> c; a -/-> d; b -/-> d; a -/-> e; b -/-> e", "a, b"),
        ("a -/-> c; c -/-> a", "a, c"),
    ],
)
def test_fault_bar_names_its_targets(words: str, targets: str) -> None:
    start = msgspec.structs.replace(event(1000, "start", "partition-x")[0], value=words)
    ops = history([start], event(1100, "stop", "partition-x"), read(1, 0, 60_000, 0, None))
    assert f">{targets}</text>" in fault_lanes(Axis(ops))


def test_index_explains_unknown_verdicts(tmp_path: Path) -> None:
    directory = tmp_path / "register" / "one"
    directory.mkdir(parents=True)
    run = Run(options=Options(), nodes=["n1"], began_ns=0, version="1")
    (directory / "run.json").write_bytes(msgspec.json.encode(run))
    result = Result(checker="faults", valid=None, summary="kill was never injected")
    (directory / "results.json").write_bytes(
        msgspec.json.encode({"valid": None, "results": [result]})
    )
    assert "unknown</span> kill was never injected" in write_index(tmp_path).read_text()


def test_a_leader_that_is_none_of_the_nodes_is_shown_by_its_address() -> None:
    ops = history(leader_report(1, "node-1", "127.0.0.11:4647"), read(1, 5000, 5001, 0, None))
    lanes = charts.leader_lanes(ops, ["node-1"], {}, 0, Axis(ops))
    assert "class='node1'><title>node-1: 127.0.0.11:4647 leads" in lanes


def test_a_picture_shows_every_operation_that_the_verdict_depends_on(tmp_path: Path) -> None:
    # The two are far apart, with many operations of the same key between them.
    between = [read(3 + n % 5, 20 + 2 * n, 21 + 2 * n, 20, "b") for n in range(3000)]
    ops = history(
        write(1, 0, 1, 0, 10, "a"),
        write(1, 10, 12, 10, 20, "b"),
        *between,
        read(2, 7000, 7001, 10, "a"),
    )
    result = check_register(ops)
    assert result.valid is False
    chart = charts.offence(ops, ops.calls(), result)
    for description in result.offending:
        assert escape(description) in chart


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    """Serve a directory of runs on loopback."""
    directory = tmp_path / "store"
    (directory / "register" / "one").mkdir(parents=True)
    (directory / "index.html").write_text("the index")
    (directory / "register" / "one" / "report.html").write_text("a report")
    (directory / "register" / "one" / "binary").write_text("no report")
    (directory / "latest").symlink_to(Path("register") / "one")
    (tmp_path / "secret.html").write_text("a secret")
    (directory / "out.html").symlink_to(tmp_path / "secret.html")
    with Store(directory, 0) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def _request(store: Store, target: str, method: str = "GET", host: str = "") -> tuple[int, str]:
    connection = http.client.HTTPConnection(*store.server_address[:2], timeout=10)  # type: ignore[arg-type]
    connection.putrequest(method, target, skip_host=bool(host))
    if host:
        connection.putheader("Host", host)
    connection.endheaders()
    response = connection.getresponse()
    return response.status, response.read().decode()


@pytest.mark.real_time
def test_the_store_serves_reports_and_nothing_outside(store: Store) -> None:
    assert _request(store, "/") == (200, "the index")
    assert _request(store, "/latest/report.html") == (200, "a report")
    assert _request(store, "/", "HEAD") == (200, "")
    for target in (
        "/../secret.html",
        "/%2e%2e/secret.html",
        "/register/../../secret.html",
        "//../secret.html",
        "/out.html",
        "/latest/binary",
        "/register",
        "/nothing.html",
        "/%00",
        "secret.html",
        "/" + "a" * 5000,
    ):
        status, body = _request(store, target)
        assert status == 404, target
        assert "secret" not in body.replace("secret.html", "")
    assert _request(store, "/", "POST")[0] == 501
    assert _request(store, "/", "DELETE")[0] == 501
    # A third-party name that resolves to this machine.
    assert _request(store, "/", host="elsewhere.example:80")[0] == 421


@pytest.mark.real_time
def test_store_limits_concurrent_requests(store: Store) -> None:
    address = ("127.0.0.1", store.server_address[1])
    with contextlib.ExitStack() as idle:
        for _ in range(MAX_AT_ONCE):
            idle.enter_context(socket.create_connection(address)).sendall(b"GET / HTTP/1.1\r\n")
        until(lambda: _closed(address), seconds=60, what="a request that is turned away")
    until(lambda: not _closed(address), seconds=60, what="room for a request")


def _closed(address: tuple[str, int]) -> bool:
    with socket.create_connection(address, timeout=30) as connection:
        try:
            connection.sendall(b"GET / HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
            return connection.recv(1) == b""
        except ConnectionError:
            return True


def test_each_busy_worker_has_a_row_without_gaps():
    # The workers take turns without overlapping, and there are twice as many operations as shapes.
    ops = history(*(read(n % 4, 10 * n, 10 * n + 2, 1, "a") for n in range(2 * MAX_SHAPES)))
    rows = {}
    for x, y in re.findall(r"<rect x=(\S+) y=(\S+)", charts.operations(ops.calls(), Axis(ops), [])):
        rows.setdefault(y, []).append(float(x))
    assert len(rows) == 4
    assert sum(map(len, rows.values())) <= MAX_SHAPES
    for positions in rows.values():
        edges = [LEFT, *sorted(positions), WIDTH - RIGHT]
        assert max(after - before for before, after in itertools.pairwise(edges)) < 2
