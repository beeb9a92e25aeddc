"""`nomadpy chaos -invariant`, with files as the application's data."""

import asyncio
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from xml.etree import ElementTree

import pytest

from nomadpy.chaos.experiment.invariant import Invariant
from nomadpy.cli.main import main

pytestmark = pytest.mark.real_time

AUDIT = "-invariant=! cat damage 2>/dev/null"
DAMAGE = "-fault-start=retry: echo 2 charges for order 7 >damage; echo more >>damage"


@pytest.fixture
def chaos(tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)

    def run(*options):
        status = main(["chaos", "-json", "-rate=50", "-timeout=4s", "-verify-timeout=1s", *options])
        out, err = capfd.readouterr()
        return status, json.loads(out or "{}"), err

    return run


@pytest.fixture
def shop():
    """A server that stores each order twice."""
    orders = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            orders.extend([self.rfile.read(int(self.headers["Content-Length"]))] * 2)
            self.send_response(201)
            self.end_headers()

        def do_GET(self):
            is_violated = self.path == "/audit" and len(orders) > 2
            self.send_response(409 if is_violated else 200)
            self.end_headers()
            self.wfile.write(
                b"\r\ncharged twice\r\nmore" if is_violated else b"\n".join(set(orders))
            )

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("command", "violation"),
    [
        ("echo fine", ""),
        ("exit 3", "exit code 3"),
        (r"printf '\357\273\277\n\033bad\r\nmore' >&2; false", r"exit code 1: \u001bbad"),
        ("printf %0300d 0; false", f"exit code 1: {'0' * 200}..."),
    ],
)
def test_a_violation_has_the_first_line_of_the_output(command, violation):
    assert asyncio.run(Invariant(command, timeout_s=20, patience_s=0).violation()) == violation


def test_a_check_that_hangs_is_a_violation():
    assert asyncio.run(Invariant("sleep 60", timeout_s=0.05, patience_s=0).violation()) == "timeout"


@pytest.mark.slow
def test_a_violation_belongs_to_the_fault_before_it_and_ends_the_run(chaos, tmp_path):
    status, result, _ = chaos(
        *("-probe-command=up: true", AUDIT, DAMAGE, "-fault-start=mild: true"),
        "-schedule=mild@0s+100ms, retry@1s+100ms, mild@2s+100ms",
        *("-junit=junit.xml", "-report=report.html"),
    )
    reason = "the invariant failed (exit code 1: 2 charges for order 7)"
    assert (status, reason in result["Verdict"]) == (1, True)
    assert [fault["Result"] for fault in result["Faults"]] == ["unverified", "failed", "skipped"]
    failures = ElementTree.parse(tmp_path / "junit.xml").findall(".//testcase[failure]")
    assert [case.get("name") for case in failures] == ["retry", "invariant", "verdict"]
    assert f"afterward, {reason}" in (tmp_path / "report.html").read_text()


@pytest.mark.slow
def test_requests_pause_so_that_background_work_can_catch_up(chaos):
    status, result, err = chaos(
        "-probe-command=order: [ ! -e slow ] || touch queued",
        "-invariant=rm -f queued; sleep 0.3; [ ! -e queued ]",
        *("-fault-start=lag: touch slow", "-schedule=lag@0s+100ms, lag@1s+100ms"),
        *("-time-limit=1100ms", "-require=errors = 0", "-verify-timeout=20s"),
    )
    assert (status, result["Checks"][0]["Valid"]) == (0, True)
    assert "waiting up to 20s for the invariant" in err


@pytest.mark.slow
def test_an_application_that_stays_down_is_not_called_inconsistent(chaos):
    status, result, _ = chaos(
        *("-probe-command=up: [ ! -e damage ]", AUDIT, DAMAGE),
        *("-schedule=retry@0s+100ms", "-time-limit=500ms", "-recovery-timeout=1s"),
    )
    assert (status, result["Checks"][0]["Valid"]) == (1, None)
    assert "did not recover from retry" in result["Verdict"]


@pytest.mark.slow
def test_urls_are_requests_and_expected_errors_are_still_violations(chaos, shop):
    status, result, _ = chaos(
        *(f"-write=POST {shop}/orders $CHAOS_ID", f"-verify=GET {shop}/orders"),
        *(f"-invariant={shop}/audit", "-expect=200,201,409", "-time-limit=500ms"),
    )
    assert [check["Valid"] for check in result["Checks"]] == [True, False]
    assert (status, "(status 409: charged twice)" in result["Verdict"]) == (1, True)


@pytest.mark.parametrize(
    ("invariant", "message"),
    [
        ("echo typo; false", "failed before any fault was injected (exit code 1: typo)"),
        ("", "-invariant must be"),
        ("GET http://ada:secret@:1/?key=1", '"...@:1/" is not a valid URL'),
        ("GET http://:1/?user=ada@example.org&key=secret", '"..." is not a valid URL'),
    ],
)
def test_no_fault_starts_without_a_working_invariant(chaos, tmp_path, invariant, message):
    status, _, err = chaos(
        "-probe-command=up: true", f"-invariant={invariant}", DAMAGE, "-verify-timeout=1ms"
    )
    assert (status, message in err) == (3, True)
    assert not (tmp_path / "damage").exists()
