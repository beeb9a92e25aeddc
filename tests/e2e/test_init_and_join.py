"""A cluster created by `cluster init` and `cluster join`, as separate processes on loopback addresses."""

import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.demo.client import ApiClient, ApiError, until
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.pki.join_token import decode, encode
from nomadpy.pki.requests import fingerprint
from nomadpy.provisioning.local.join_requests import find_authority
from nomadpy.provisioning.local.machine import DEFAULTS
from nomadpy.runtime.clock import SystemClock
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

TIMEOUT_S = 90
LIFETIME_S = 60
"""The certificate lifetime. Each agent renews once during these tests."""


class Machines:
    """Machines of one cluster: a folder and a loopback address each."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.token = ""

    def home(self, name: str) -> Path:
        return self.folder / name

    def words(self, name: str, *words: str) -> list[str]:
        number = 61 + ["one", "two", "three", "four", "five", "six", "seven"].index(name)
        flags = ["-data-dir", str(self.home(name)), "-bind", f"127.0.0.{number}", "-node", name]
        return [sys.executable, "-m", "nomadpy", *words, *flags, "-no-service", "-raw-exec"]

    def run(self, name: str, *words: str, status: int = 0) -> str:
        """Run a command on a machine; return all that it printed."""
        done = subprocess.run(
            self.words(name, *words), capture_output=True, text=True, timeout=90, check=False
        )
        assert done.returncode == status, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def api(self, name: str) -> ApiClient:
        address = next(w for w in self.words(name) if w.startswith("127."))
        context = ssl.create_default_context(
            cafile=str(self.home(name) / "config" / "nomad-agent-ca.pem")
        )
        return ApiClient(f"{address}:4646", context, token=self.token)

    def new_token(self, at: str = "one", **fields: Any) -> str:
        return str(self.api(at).put("/v1/cluster/join-token", fields)["Token"])

    def pid(self, name: str) -> int:
        return int((self.home(name) / "agent.lock").read_text())

    def log(self, name: str) -> str:
        return (self.home(name) / "agent.log").read_text()


@pytest.fixture(scope="module")
def machines() -> Iterator[Machines]:
    """Three servers and two agents. The first command was interrupted once, and repeated."""
    machines = Machines(Path(tempfile.mkdtemp(prefix="nomadpy-init-")))
    try:
        config = machines.home("one") / "config"
        config.mkdir(parents=True)
        ttl_config = f'server {{\n  node_certificate_ttl = "{LIFETIME_S}s"\n}}\n'
        (config / "mine.hcl").write_text(ttl_config)
        interrupted = subprocess.Popen(
            machines.words("one", "init", "-server"), stdout=subprocess.PIPE
        )
        until(
            (machines.home("one") / "agent.lock").exists,
            seconds=TIMEOUT_S,
            what="the agent's start",
        )
        interrupted.kill()
        interrupted.communicate()
        ca_pem = (config / "nomad-agent-ca.pem").read_bytes()
        printed = machines.run("one", "cluster", "init", "-server")
        assert (config / "nomad-agent-ca.pem").read_bytes() == ca_pem
        assert not (config / "first-start.hcl").exists()
        assert printed.startswith("Advertising 127.0.0.61")
        # Host warnings follow on stderr, and their number depends on the host.
        instructions, last_line, _ = printed.partition("To add a server:")
        assert len((instructions + last_line).splitlines()) <= 15, printed
        machines.token = (config / "admin.env").read_text().split("NOMAD_TOKEN=")[1].strip()
        machines.api("one").put(
            "/v1/operator/autopilot/configuration",
            {"ServerStabilizationTime": "1s", "CleanupDeadServers": True},
        )
        for name in ("two", "three"):
            (machines.home(name) / "config").mkdir(parents=True)
            (machines.home(name) / "config" / "mine.hcl").write_text(ttl_config)
        servers = machines.new_token(Role="server")
        agents = next(w for w in printed.split() if w.startswith("nomadpy1_"))
        joining = {"two": servers, "three": servers, "four": agents, "five": agents}
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda name: machines.run(name, "join", joining[name]), joining))
        until(lambda: len(voters(machines, "one")) == 3, seconds=TIMEOUT_S, what="three voters")
        yield machines
    finally:
        end_processes_of(machines.folder)
        for lock in machines.folder.glob("*/agent.lock"):
            _stop_agent(int(lock.read_text() or 0))
        remove_folder(machines.folder)


def _stop_agent(pid: int) -> None:
    """Stop one of this test's agents, unless its PID has been reused."""
    try:
        if b"nomadpy-init-" in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(pid, signal.SIGKILL)
    except OSError:
        return


def voters(machines: Machines, at: str) -> list[str]:
    peers = machines.api(at).get("/v1/operator/raft/configuration")["Servers"]
    return sorted(peer["Node"].partition(".")[0] for peer in peers if peer["Voter"])


def join_error(machines: Machines, token: str, *extra_args: str) -> str:
    """Return the error of a rejected join, and check that the machine is unchanged."""
    output = machines.run("seven", "join", token, *extra_args, status=1)
    assert not (machines.home("seven") / "config" / "nomadpy.hcl").exists()
    return output


def test_jobs_run_on_machines_that_joined(machines: Machines) -> None:
    api = machines.api("four")
    api.put("/v1/jobs", {"Job": job("web", group(shell("sleep 3600"), count=2))})

    def running() -> bool:
        allocs = api.get("/v1/job/web/allocations")
        return [a["ClientStatus"] for a in allocs] == ["running"] * 2

    until(running, seconds=TIMEOUT_S, what="the job to run")


def test_hosts_that_join_inherit_the_clusters_defaults(machines: Machines) -> None:
    first = (machines.home("one") / "config" / DEFAULTS).read_text()
    assert "cluster_network" in first
    for name in ("two", "four"):
        assert (machines.home(name) / "config" / DEFAULTS).read_text() == first


def test_doctor_checks_an_installed_agent_and_its_cluster(machines: Machines) -> None:
    def doctor(name: str) -> dict[str, str]:
        words = ["doctor", "-json", "-config", str(machines.home(name) / "config")]
        done = subprocess.run([sys.executable, "-m", "nomadpy", *words], capture_output=True)
        return {finding["Check"]: finding["Status"] for finding in json.loads(done.stdout)}

    healthy = dict.fromkeys(("config", "address", "ports", "leader"), "ok")
    server = {**healthy, "security": "ok", "backups": "warn"}
    assert doctor("one").items() >= server.items()
    # This client runs raw_exec, and has no token of its own.
    client = {**healthy, "servers": "ok", "security": "warn", "nodes": "skip"}
    assert doctor("four").items() >= client.items()


def test_a_machine_that_has_joined_is_left_alone(machines: Machines) -> None:
    files = machines.home("four").glob("config/*")
    before = {file: file.stat().st_mtime_ns for file in files}
    token = machines.new_token()
    assert "already a client in this cluster" in machines.run("four", "join", token)
    assert "already a server in a cluster" in machines.run("one", "cluster", "init")
    assert {file: file.stat().st_mtime_ns for file in before} == before


def test_an_invalid_token_is_rejected_with_the_reason(machines: Machines) -> None:
    good = decode(machines.new_token())
    invalid = type(good)(good.id, b"x" * 16, good.role, good.region, good.authority, good.servers)
    assert "unknown join token" in join_error(machines, encode(invalid))
    assert "copy the entire token" in join_error(machines, encode(good)[:-3])
    assert "for clients, not for servers" in join_error(machines, encode(good), "-server")
    short = machines.new_token(TTL="1s")
    single_use = machines.new_token(Uses=1)
    machines.run("six", "join", single_use)
    assert "reached its limit of 1 host" in join_error(machines, single_use)
    assert "has expired" in join_error(machines, short)


def test_clock_skew_is_reported_before_anything_is_sent(machines: Machines) -> None:
    decoded, now = decode(machines.new_token()), SystemClock().now_ns() / 1e9
    assert find_authority(decoded, now=now).certificate
    with pytest.raises(CliError, match="clock is 60 minutes behind the cluster's"):
        find_authority(decoded, now=now - 3600)
    with pytest.raises(CliError, match="clock is 60 minutes ahead of the cluster's"):
        find_authority(decoded, now=now + 3600)


@pytest.mark.parametrize("copies", [False, True], ids=["its own CA", "a copied certificate"])
def test_a_man_in_the_middle_gets_neither_secret_nor_request(
    machines: Machines, tmp_path: Path, copies: bool
) -> None:
    decoded = decode(machines.new_token())
    now_ns = SystemClock().now_ns()
    ca_pem, key = create_ca(now_ns=now_ns)
    pair = issue_certificate(ca_pem, key, "server", "global", now_ns=now_ns)
    (tmp_path / "pair.pem").write_bytes(b"".join(pair))
    served_ca = machines.api("one").get("/v1/cluster/authority")["Certificate"]
    received: list[str] = []

    class InterceptingHandler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            received.append(f"{self.requestline} {self.headers.get('Content-Length')}")
            self.send_response(200)
            self.end_headers()
            text = served_ca if copies else ca_pem.decode()
            self.wfile.write(b'{"Certificate": "%s"}' % text.replace("\n", "\\n").encode())

        do_PUT = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            """Suppress logging."""

    class Server(HTTPServer):
        def handle_error(self, *_: object) -> None:
            """Ignore handshakes that the client rejects."""

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "pair.pem")
    with Server(("127.0.0.1", 0), InterceptingHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            address = f"127.0.0.1:{server.server_port}"
            assert fingerprint(ca_pem) != decoded.authority
            diverted = type(decoded)(
                decoded.id,
                decoded.secret,
                decoded.role,
                decoded.region,
                decoded.authority,
                [address],
            )
            output = join_error(machines, encode(diverted))
        finally:
            server.shutdown()
    assert ("is not a server of this cluster" if copies else "has a different CA") in output
    assert "Nothing was sent to it" in output
    assert received == ["GET /v1/cluster/authority HTTP/1.1 None"]


def test_the_cluster_survives_and_grows_without_its_first_machine(machines: Machines) -> None:
    with contextlib.suppress(ProcessLookupError):
        # It is already dead if the test is retried.
        os.kill(machines.pid("one"), signal.SIGKILL)

    def another() -> str:
        try:
            return machines.new_token("two", Role="server")
        except ApiError:
            return ""

    token = until(another, seconds=TIMEOUT_S, what="another leader")
    assert "joined the cluster as a server" in machines.run("seven", "join", token)
    until(
        lambda: "seven" in voters(machines, "two"), seconds=TIMEOUT_S, what="the new server's vote"
    )
    # A client learns newer servers from heartbeats, and can use them even if all its configured servers are gone.
    until(
        lambda: "127.0.0.67:4647" in machines.log("four"),
        seconds=TIMEOUT_S,
        what="the agent's news",
    )
    os.kill(machines.pid("four"), signal.SIGKILL)
    config = machines.home("four") / "config" / "nomadpy.hcl"
    lines = config.read_text().splitlines(keepends=True)
    stale_config = [
        '  servers = ["127.0.0.61:4647"]\n' if "servers =" in line else line for line in lines
    ]
    config.write_text("".join(stale_config))
    until(lambda: not Path(f"/proc/{machines.pid('four')}").exists(), seconds=10, what="its end")
    assert "was started" in machines.run("four", "join", token)
    until(
        lambda: machines.api("four").get("/v1/nodes"),
        seconds=TIMEOUT_S,
        what="the agent's servers",
    )


def test_certificates_renew_themselves(machines: Machines) -> None:
    for name in ("two", "five"):
        until(
            lambda name=name: "certificate renewed" in machines.log(name),  # type: ignore[misc]
            seconds=TIMEOUT_S,
            what=f"the next certificate of {name}",
        )
        assert machines.api(name).get("/v1/status/leader")
