"""`nomadpy chaos` against a small web service, with real processes and faults."""

import functools
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from nomadpy.cli.main import main
from tests.support import waiting

pytestmark = pytest.mark.real_time

SERVICE = """
import http.server

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        location = self.path.partition("/redirect?")[2]
        credentials = self.headers["X-Key"], self.headers["Cookie"]
        if self.path == "/account":
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"Hello, Ada" if credentials == ("secret", "a=1; b=2") else b"Log in")
            return
        self.send_response(308 if location else 204 if self.path == "/" else 503)
        self.send_header("Location", location)
        self.end_headers()
    def log_message(self, *_):
        pass

class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

server = Server(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
"""


class Service:
    """A web service in a process of its own."""

    def __init__(self) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", SERVICE], stdout=subprocess.PIPE, text=True
        )
        assert self.process.stdout is not None
        self.url = f"http://127.0.0.1:{int(self.process.stdout.readline())}/"

    def is_paused(self) -> bool:
        stat = Path(f"/proc/{self.process.pid}/stat").read_text(encoding="ascii")
        return stat.rpartition(")")[2].split()[0] == "T"

    def faults(self) -> list[str]:
        """Return the options for a fault that pauses the service."""
        pid = self.process.pid
        return [f"-fault-start=pause: kill -STOP {pid}", f"-fault-stop=pause: kill -CONT {pid}"]


@pytest.fixture(scope="module")
def service() -> Iterator[Service]:
    started = Service()
    yield started
    started.process.kill()
    started.process.wait()
    assert started.process.stdout is not None
    started.process.stdout.close()


until = functools.partial(waiting.wait, every_s=0.02)


def test_run_reports_each_fault_and_leaves_the_service_healthy(
    service: Service, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    report = tmp_path / "report.html"
    command = [
        *("chaos", "-json", "-probe", service.url, "-rate", "40", "-timeout", "400ms"),
        *service.faults(),
        "-fault-start=broken: echo no such thing; exit 3",
        f"-fault-stop=broken: touch '{tmp_path}/undone'",
        *("-schedule", "pause@500ms+1s, broken@3s+1s", "-time-limit", "4s"),
        *("-report", str(report)),
    ]
    status = main(command)
    out, err = capfd.readouterr()
    parsed = json.loads(out)
    assert status == parsed["ExitCode"] == 2, err
    pause, broken, baseline = parsed["Rows"]
    assert pause["Fault"] == "pause"
    assert pause["Reasons"]["timeout"] == pause["Failed"] > 10
    assert 0.5 < pause["WellAfterS"] < 3
    assert (baseline["Fault"], baseline["Failed"]) == ("", 0)
    assert baseline["Requests"] > 40
    # A start command that fails is undone as well.
    assert broken["Trouble"] == "the start command failed with exit code 3: no such thing"
    assert (tmp_path / "undone").exists()
    assert not service.is_paused()
    page = report.read_text(encoding="utf-8")
    assert "no such thing" in page
    assert "timeout" in page


def test_too_many_errors_end_the_run_and_undo_the_fault(
    service: Service, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nomadpy.chaos.experiment.run.AFTER_S", 1.0)
    command = ["chaos", "-probe", service.url, "-rate", "40", "-timeout", "300ms"]
    command += [*service.faults(), "-schedule", "pause@300ms+1h", "-abort-if", "errors > 20 %"]
    assert main(command) == 1
    out, err = capfd.readouterr()
    assert "Aborted: errors > 20 %: " in out
    assert "pause was undone" in err
    assert not service.is_paused()


@pytest.mark.parametrize(
    ("length", "status", "text"),
    [("", 2, "Schedule up@0s+done"), ("+200ms", 0, "was terminated"), ("+done", 0, "0 of ")],
)
def test_a_start_command_is_never_terminated_silently(
    length, status, text, service, tmp_path, capfd, monkeypatch
) -> None:
    monkeypatch.setattr("nomadpy.faults.schedule.LENGTH_S", 0.2)
    start = f"-fault-start=up: sleep {1 if length == '+done' else 60}; touch '{tmp_path}/deployed'"
    command = ["chaos", "-probe", service.url, "-rate=40", "-time-limit=300ms", start]
    command.append("-require=errors = 0")
    assert main([*command, f"-schedule=up@0s{length}"]) == status
    assert text in capfd.readouterr().out
    assert (tmp_path / "deployed").exists() == (length == "+done")


def test_an_https_probe_trusts_the_clusters_ca_and_no_other(tmp_path, capfd) -> None:
    certificate, key = tmp_path / "ca.pem", tmp_path / "key.pem"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*request.split(), "-out", certificate, "-keyout", key], check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"https://127.0.0.1:{server.server_port}/"
        command = ["chaos", "-probe", url, "-expect=501", "-time-limit=200ms"]
        statuses = main(command), main([*command, f"-ca-cert={certificate}"])
        server.shutdown()
    assert statuses == (3, 2)
    assert "TLS failed" in capfd.readouterr().err


def test_a_probe_sends_headers_and_cookies_and_checks_the_body(service, capfd) -> None:
    command = ["chaos", "-dry-run", f"-probe={service.url}account", "-expect-body=/account: Ada"]
    assert main([*command, "-header=X-Key: secret", "-cookie=a=1", "-cookie=b=2"]) == 0
    assert main(command) == 3
    assert "unexpected body" in capfd.readouterr().err


def test_a_dry_run_runs_no_command(tmp_path) -> None:
    touch = f"touch {tmp_path}/ran"
    commands = [f"-probe-command=a: {touch}", f"-write={touch}", f"-verify={touch}"]
    assert main(["chaos", "-dry-run", *commands]) == 0
    assert not (tmp_path / "ran").exists()


def test_a_stall_of_this_machine_is_reported(service) -> None:
    stall = '-fault-start="stall: kill -STOP $$; sleep 2; kill -CONT $$" -schedule stall@0s+done'
    line = f"exec {sys.executable} -m nomadpy chaos -probe {service.url} {stall} -time-limit 5s"
    assert "too busy to send" in subprocess.getoutput(line)


@pytest.mark.parametrize("killed", ["tool", "keeper", "tool, softly"])
def test_the_fault_is_undone_when_a_process_is_killed(
    killed: str, service: Service, tmp_path: Path
) -> None:
    command = [sys.executable, "-m", "nomadpy", "chaos", "-probe", service.url, *service.faults()]
    with (tmp_path / "said").open("w") as output:
        tool = subprocess.Popen(
            [*command, "-schedule", "pause@100ms+1h"], stdout=output, stderr=output
        )
        until(service.is_paused, "the fault to begin")
        children = Path(f"/proc/{tool.pid}/task/{tool.pid}/children").read_text(encoding="ascii")
        (keeper,) = map(int, children.split())
        # Wait for the report before the kill, so that the tool knows which fault is active.
        until(lambda: "begins" in (tmp_path / "said").read_text(), "the fault to be told")
        if killed == "keeper":
            os.kill(keeper, signal.SIGKILL)
        else:
            tool.send_signal(signal.SIGKILL if killed == "tool" else signal.SIGTERM)
        until(lambda: not service.is_paused(), "the fault to be undone")
        assert tool.wait(30) == (-signal.SIGKILL if killed == "tool" else 3)
        until(lambda: not Path(f"/proc/{keeper}/cmdline").exists(), "the keeper to end")
    text = (tmp_path / "said").read_text()
    assert "pause was undone" in text, text


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ([], "Specify a URL to probe"),
        (["-probe", "ftp://x/"], "is not a valid URL; use one such as http://"),
        (["-probe", "URL", "-rate", "nan"], '-rate must be a number from 0.01 to 1000, not "nan"'),
        (["-probe", "URL", "-rate", "1000", "-timeout", "1m"], "60000 requests could be in flight"),
        (["-probe", "URL", "-rate", "1000", "-time-limit", "24h"], "the limit is 500000"),
        (["-probe", "URL", "-expect", "ok"], "must be a list of status codes"),
        (["-probe", "URL", "-fault-start", "kill it"], "has no name"),
        (["-probe", "URL", "-fault-stop", "a: true"], "a has no matching -fault-start"),
        (["-probe", "URL", "-schedule", "a@1s"], "unknown fault 'a'; choose from: none"),
        (
            ["-probe", "URL", "-fault-start", "a: true", "-schedule", "a@1s", "-time-limit", "2s"],
            "ends at 6s",
        ),
        (
            ["-probe", "URL", "-fault-start", "a: true", "-time-limit", "2s"],
            "-time-limit is too short",
        ),
        (["-probe", "URL", "-report", "no/such/folder/r.html"], "Cannot write -report"),
        (["-probe", "URL", "-abort-if", "errors"], "is not a valid condition"),
        (["-probe", "URL", "-require", "fast"], "is not a valid objective"),
        (["-probe", "URL", "-require", "kil: errors = 0"], "matches no fault"),
        (["-probe", "URL", "-junit", "no/such/folder/r.xml"], "Cannot write -junit"),
        (["-probe", "URLredirect?/down"], "status 503 before any fault"),
        (["-probe", "URLredirect?http://localhost:1/"], "redirect to another host"),
        (["-probe", "POST URL secret"], "status 501 before any fault"),
        (["-probe-command", "db: secret=1 false"], "db: exit code 1 before any fault"),
        (["-schedule", "", "shop"], "-schedule is empty"),
        (["-schedule", "slow=db@1s", "shop"], "Write it as slow=200ms:SERVICE"),
        (["-schedule", "cut=db@1s+done", "shop"], "only to custom faults"),
        (["-fault", "cut=", "shop"], "is not a valid fault"),
        (["-fault", "cutt=db", "shop"], "The service faults are"),
        (["-probe", "URL", "-header", "X-Key: secret\r\nHost: a"], "printable ASCII"),
        (["-probe", "URL", "-header", "host: shop"], "cannot set Host"),
        (["-probe", "URL", "-cookie", "secret"], "NAME=VALUE"),
        (["-probe", "URL", "-expect-body", "/cart: tea"], "matches no probe"),
        (["-probe", "URL", "-expect-body", "/?id=1: tea"], "Leave out the query"),
        (["-probe", "URL", "-allow-outside", "db"], "requires -preview"),
        (["-probe", "URLdown", "-dry-run"], "status 503 before any fault"),
        (["-traffic", ""], "must be a shell command"),
        (["-preview", "shop"], "take no stack name"),
        (["-write", "POST /orders", "-verify", "GET /orders"], "must contain $CHAOS_ID"),
        (["-probe", "URLmissing?token=secret"], "missing?...: status 503 before any fault"),
    ],
)
def test_invalid_options_are_rejected_before_any_fault_starts(
    options: list[str], reason: str, service: Service, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["chaos", *(word.replace("URL", service.url) for word in options)]) == 3
    out, err = capfd.readouterr()
    assert reason in err
    assert "secret" not in out + err
