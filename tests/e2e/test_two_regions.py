"""Two regions of real processes, with TLS and access control, and a link between them that is cut and healed."""

import contextlib
import functools
import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import waiting

pytestmark = pytest.mark.real_time

ROOT = "11111111-2222-4333-8444-555555555555"
NOMADPY = (sys.executable, "-m", "nomadpy")
JOB = """job "%s" {
  %s
  datacenters = ["dc1"]
  group "g" {
    count = %d
    update { min_healthy_time = "100ms" }
    task "t" {
      driver = "raw_exec"
      config {
        command = "sh"
        args    = ["-c", "echo runs in $NOMAD_REGION; exec sleep 600"]
      }
      resources { memory = 32 }
    }
  }
}"""
MULTIREGION = """multiregion {
    failover { after = "10s" }
    region "east" { count = 1 }
    region "west" { count = 2 }
  }"""


class Relay(socketserver.ThreadingTCPServer):
    """The advertised rpc port of a server. It holds all bytes while the link is down."""

    daemon_threads = True

    def __init__(self, port: int, link: threading.Event) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self._port, self._link = port, link

    def finish_request(self, request: socket.socket, _: object) -> None:
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self._port)) as upstream,
        ):
            while True:
                source = select.select([request, upstream], [], [])[0][0]
                self._link.wait()
                if not (data := source.recv(65536)):
                    return
                (upstream if source is request else request).sendall(data)


class Regions:
    """east and west: a server with a client each. edge: a client of east that runs nothing."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self.stack = directory, stack
        self.link = threading.Event()
        self.link.set()
        self.http: dict[str, str] = {}
        self.rpc: dict[str, str] = {}

    def start(self, name: str, region: str, role: str, *flags: str) -> None:
        self.run("", "tls", "cert", "create", f"-{role}", "-region", region)
        with (
            socket.create_server(("127.0.0.1", 0)) as a,
            socket.create_server(("127.0.0.1", 0)) as b,
        ):
            http, rpc = a.getsockname()[1], b.getsockname()[1]
            relay = self.stack.enter_context(Relay(rpc, self.link))
        threading.Thread(target=relay.serve_forever, args=(0.05,), daemon=True).start()
        self.stack.callback(relay.shutdown)
        self.http[name] = f"http://127.0.0.1:{http}"
        self.rpc[name] = f"127.0.0.1:{relay.server_address[1]}"
        config = {
            "name": name,
            "region": region,
            "bind_addr": "127.0.0.1",
            "ports": {"http": http, "rpc": rpc},
            "advertise": {"rpc": self.rpc[name], "http": f"127.0.0.1:{http}"},
            "server": {"federated_regions": ["east", "west"], "authoritative_region": "east"},
            "acl": {"enabled": True, "replication_token": ROOT},
            "tls": {
                "rpc": True,
                "ca_file": "nomad-agent-ca.pem",
                "cert_file": f"{region}-{role}-nomad.pem",
                "key_file": f"{region}-{role}-nomad-key.pem",
            },
        }
        (self.folder / f"{name}.json").write_text(json.dumps(config))
        with (self.folder / f"{name}.log").open("w") as log:
            command = [*NOMADPY, "agent", "-config", f"{name}.json", *flags]
            agent = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)
        self.stack.callback(agent.wait, 60)
        self.stack.callback(agent.terminate)

    def run(self, node: str, *words: str, text: str = "") -> str:
        done = subprocess.run(
            [*NOMADPY, *words],
            env={**os.environ, "NOMAD_ADDR": self.http.get(node, ""), "NOMAD_TOKEN": ROOT},
            cwd=self.folder,
            input=text,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def line(self, node: str, path: str) -> str:
        """Return the first non-heartbeat line of a response or stream."""
        request = urllib.request.Request(self.http[node] + path, headers={"X-Nomad-Token": ROOT})
        with urllib.request.urlopen(request, timeout=60) as response:
            return next(line for line in response if line.strip() != b"{}").decode()

    def running(self) -> list[int]:
        summaries = (
            json.loads(self.line(node, "/v1/job/web/summary")) for node in ("east", "west")
        )
        return [summary["Summary"]["g"]["Running"] for summary in summaries]


until = functools.partial(waiting.wait, ignoring=OSError)


@pytest.fixture(scope="module")
def regions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Regions]:
    with contextlib.ExitStack() as stack:
        regions = Regions(tmp_path_factory.mktemp("regions"), stack)
        stack.callback(regions.link.set)
        regions.run("", "tls", "ca", "create")
        for name in ("east", "west"):
            regions.start(name, name, "server", "-dev")
        flags = ("-client", "-dc", "edge", "-data-dir", str(regions.folder / "edge"))
        regions.start("edge", "east", "client", *flags, "-servers", regions.rpc["east"])
        until(lambda: all(":" in regions.line(node, "/v1/status/leader") for node in regions.http))
        regions.run("east", "acl", "bootstrap", "-", text=ROOT)
        regions.run("east", "server", "join", regions.rpc["west"])
        until(lambda: '"ready"' in regions.line("west", "/v1/nodes"))
        yield regions


def test_a_client_reaches_jobs_logs_exec_and_events_of_the_other_region(regions: Regions) -> None:
    assert regions.run("edge", "server", "members").count(" true ") == 2
    assert "successful" in regions.run(
        "edge", "job", "run", "-", text=JOB % ("far", 'region = "west"', 1)
    )
    assert regions.line("edge", "/v1/jobs?prefix=far") == "[]"
    remote_args = ("-region", "west", "-job", "far")
    until(lambda: regions.run("edge", "alloc", "logs", *remote_args) == "runs in west\n")
    assert regions.run("west", "alloc", "logs", "-job", "far") == "runs in west\n"
    assert (
        regions.run("edge", "alloc", "exec", *remote_args, "cat", text="both ways") == "both ways"
    )
    assert "JobRegistered" in regions.line("edge", "/v1/event/stream?region=west&topic=Job&index=1")
    assert regions.line("edge", "/v1/agent/monitor?region=west&plain=true")
    assert all(ROOT not in log.read_text() for log in regions.folder.glob("*.log"))


@pytest.mark.long
def test_a_job_fails_over_when_the_link_is_cut_and_back_when_it_heals(regions: Regions) -> None:
    regions.run("edge", "job", "run", "-", text=JOB % ("web", MULTIREGION, 0))
    assert regions.running() == [1, 2]
    regions.link.clear()
    regions.run("east", "namespace", "apply", "interim")
    until(lambda: regions.running() == [3, 3])
    assert "2 taken over from west" in regions.run("east", "job", "status", "web")
    assert "interim" not in regions.line("west", "/v1/namespaces")
    regions.link.set()
    until(lambda: regions.running() == [1, 2])
    until(lambda: "interim" in regions.line("west", "/v1/namespaces"))
    regions.run("west", "job", "stop", "-global", "web")
    until(lambda: regions.running() == [0, 0])
