"""CA rotation and revocation on a cluster made by `cluster init`, with real processes and TLS."""

import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiClient, ApiError, until
from nomadpy.demo.leftovers import end_processes_of, is_alive, remove_folder
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

TIMEOUT_S = 120
ADDRESSES = {name: f"127.0.0.{81 + n}" for n, name in enumerate(["s1", "s2", "s3", "c1", "c2"])}


class Cluster:
    """Three servers and two clients. c2 requires user certificates, which come from a separate CA."""

    def __init__(self, root):
        self.root, self.token = root, ""
        self.ca_copy = root / "laptop-ca.pem"

    def ca(self, name):
        return self.root / name / "config" / "nomad-agent-ca.pem"

    def cli(self, *words, status=0):
        settings = {
            "NOMAD_ADDR": f"https://{ADDRESSES['s1']}:4646",
            "NOMAD_CACERT": str(self.ca_copy),
            "NOMAD_TOKEN": self.token,
        }
        command = [sys.executable, "-m", "nomadpy", *map(str, words)]
        done = subprocess.run(
            command,
            env=os.environ | settings,
            capture_output=True,
            text=True,
            timeout=240,
            check=False,
        )
        assert done.returncode == status, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def host(self, name, *words):
        flags = ["-data-dir", self.root / name, "-bind", ADDRESSES[name], "-node", name]
        return self.cli("cluster", *words, *flags, "-no-service", "-raw-exec")

    def join(self, name):
        role = "server" if name.startswith("s") else "client"
        token = self.api().put("/v1/cluster/join-token", {"Role": role})["Token"]
        return self.host(name, "join", token, *(["-server"] if role == "server" else []))

    def pid(self, name):
        return int((self.root / name / "agent.lock").read_text())

    def stop(self, name):
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        until(lambda: not is_alive(pid), seconds=TIMEOUT_S, what=f"{name} to exit")

    def start(self, name):
        home = self.root / name
        command = [sys.executable, "-m", "nomadpy", "agent", "-config", home / "config"]
        subprocess.run(["sh", "-c", '"$@" >>"$0" 2>&1 &', home / "agent.log", *command], check=True)

    def context(self, user=None):
        context = ssl.create_default_context(cafile=self.ca_copy)
        if user:
            context.load_cert_chain(*user)
        return context

    def api(self, name="s1", user=None, token=None):
        return ApiClient(f"{ADDRESSES[name]}:4646", self.context(user), token=token or self.token)

    def status(self, name, path="/v1/jobs", **access):
        """The HTTP status of a GET, or 0 without a response."""
        try:
            return self.api(name, **access).send("GET", path).status
        except ApiError, OSError:
            return 0

    def wait(self, condition, what):
        def attempt():
            with contextlib.suppress(ApiError):
                return condition()

        return until(attempt, seconds=TIMEOUT_S, what=what, every_s=0.2)

    def voters(self):
        servers = self.api().get("/v1/operator/raft/configuration")["Servers"]
        return sorted(peer["Node"].partition(".")[0] for peer in servers if peer["Voter"])

    def ready(self):
        return sorted(
            node["Name"] for node in self.api().get("/v1/nodes") if node["Status"] == "ready"
        )

    def user(self, name):
        (self.root / name).mkdir()
        ca = [self.root / file for file in ("users-agent-ca.pem", "users-agent-ca-key.pem")]
        return write_certificate(self.root / name, *ca, "cli", now_ns=SystemClock().now_ns())


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="nomadpy-trust-")))
    try:
        cluster.host("s1", "init", "-server")
        cluster.ca_copy.write_bytes(cluster.ca("s1").read_bytes())
        cluster.token = (
            (cluster.root / "s1/config/admin.env").read_text().split("NOMAD_TOKEN=")[1].strip()
        )
        autopilot = {"ServerStabilizationTime": "1s", "CleanupDeadServers": False}
        cluster.api().put("/v1/operator/autopilot/configuration", autopilot)
        (cluster.root / "c2/config").mkdir(parents=True)
        (cluster.root / "c2/config/users.hcl").write_text(
            "tls {\n  verify_https_client = true\n}\n"
        )
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(cluster.join, ["s2", "s3", "c1", "c2"]))
        users, _ = write_ca(
            cluster.root, name="Users", domain="users", now_ns=SystemClock().now_ns()
        )
        cluster.stop("c2")
        cluster.ca("c2").write_bytes(cluster.ca("c2").read_bytes() + users.read_bytes())
        cluster.start("c2")
        cluster.alice = cluster.user("alice")
        cluster.wait(lambda: cluster.status("c2", user=cluster.alice) == 200, "c2 to restart")
        cluster.wait(lambda: len(cluster.voters()) == 3, "three voters")
        yield cluster
    finally:
        end_processes_of(cluster.root)
        for lock in cluster.root.glob("*/agent.lock"):
            with contextlib.suppress(OSError, ValueError):
                pid = int(lock.read_text())
                if cluster.root.name.encode() in Path(f"/proc/{pid}/cmdline").read_bytes():
                    os.kill(pid, signal.SIGKILL)
        remove_folder(cluster.root)


@contextlib.contextmanager
def steady_writes(cluster, names):
    """Write through these agents, each time on a new connection that trusts the CA file as it is now."""
    context, outcomes, stop = cluster.context(), [], threading.Event()

    def write():
        while not stop.wait(0.05):
            for name in names:
                api = ApiClient(f"{ADDRESSES[name]}:4646", context, token=cluster.token)
                try:
                    api.put("/v1/var/load", {"Items": {"n": str(len(outcomes))}})
                    outcomes.append("ok")
                except (ApiError, OSError) as error:
                    outcomes.append(f"{name}: {error}")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert set(outcomes) == {"ok"}


def test_a_rotation_fails_no_request_and_restarts_no_task(cluster, tmp_path):
    starts = tmp_path
    task = shell(f"echo $$ >> {starts}/pids; exec sleep 3600")
    cluster.api().put("/v1/jobs", {"Job": job("web", group(task, count=2))})
    pids = cluster.wait(
        lambda: (
            (starts / "pids").exists()
            and len(started_pids := (starts / "pids").read_text().split()) == 2
            and started_pids
        ),
        "two tasks",
    )
    agents, old_ca = list(map(cluster.pid, ADDRESSES)), cluster.ca_copy.read_text()
    assert "verify_https_client is set on client c2" in cluster.cli(
        "cluster", "rotate-ca", status=1
    )
    with steady_writes(cluster, ["s2", "c1"]):
        assert "The CA rotation is complete" in cluster.cli("cluster", "rotate-ca", "-force")
    assert (starts / "pids").read_text().split() == pids
    assert all(is_alive(int(pid)) for pid in pids)
    assert list(map(cluster.pid, ADDRESSES)) == agents

    assert "Updated" in cluster.cli("cluster", "ca", "-update")
    new_ca = cluster.ca_copy.read_text()
    assert old_ca not in new_ca
    assert [cluster.ca(name).read_text() for name in ("s1", "s2", "s3", "c1")] == [new_ca] * 4
    assert cluster.status("c2", user=cluster.alice) == 200

    # Under systemd, a server cannot write its CA file.
    cluster.stop("s2")
    cluster.ca("s2").write_text(old_ca)
    cluster.start("s2")
    cluster.wait(lambda: cluster.status("s2") == 200, "s2 to restart")


def test_a_revoked_user_is_cut_off_from_a_client_even_after_it_restarts_alone(cluster):
    bob = cluster.user("bob")
    stream = http.client.HTTPSConnection(
        ADDRESSES["c2"], 4646, context=cluster.context(bob), timeout=TIMEOUT_S
    )
    with contextlib.closing(stream):
        stream.request("GET", "/v1/event/stream", headers={"X-Nomad-Token": cluster.token})
        response = stream.getresponse()
        assert response.status == 200
        assert "Revoked certificate" in cluster.cli("cluster", "revoke", "-cert", bob[0])
        with pytest.raises((http.client.IncompleteRead, ConnectionError, ssl.SSLError)):
            response.read()
    assert "cli.global.nomad" in cluster.cli("cluster", "revocations")

    cluster.stop("c2")
    servers = [cluster.pid(name) for name in ("s1", "s2", "s3")]
    try:
        for pid in servers:
            os.kill(pid, signal.SIGSTOP)
        cluster.start("c2")
        cluster.wait(lambda: cluster.status("c2", "/ui/", user=cluster.alice), "c2 to restart")
        reply = cluster.wait(lambda: cluster.api("c2", bob).send("GET", "/ui/"), "a response")
        assert (reply.status, reply.body) == (403, "Your client certificate has been revoked")
    finally:
        for pid in servers:
            os.kill(pid, signal.SIGCONT)
    cluster.wait(lambda: cluster.status("c2", user=cluster.alice) == 200, "the servers to resume")


def test_a_revoked_client_cannot_reach_the_servers(cluster):
    cluster.wait(lambda: cluster.ready() == ["c1", "c2"], "both clients")
    assert "Revoked client c2" in cluster.cli("node", "revoke", "c2")
    cluster.wait(
        lambda: cluster.status("c2", user=cluster.alice) >= 500, "c2 to lose its connections"
    )
    assert cluster.ready() == ["c1"]
    cluster.stop("c2")


def test_after_the_stolen_server_runbook_nothing_on_its_disk_grants_access(cluster, tmp_path):
    api, stolen_token = cluster.api(), cluster.token
    stolen_key = api.get("/v1/operator/keyring/keys")[0]["KeyID"]
    (node,) = api.get("/v1/nodes")
    before = tmp_path / "before.snap"
    cluster.cli("operator", "snapshot", "save", before)

    assert "Revoked server s3" in cluster.cli("node", "revoke", "s3")
    accessor = api.get("/v1/acl/token/self")["AccessorID"]
    created = cluster.cli(
        "acl", "token", "create", "-type", "management", "-name", "admin", "-json"
    )
    cluster.token = json.loads(created)["SecretID"]
    cluster.cli("acl", "token", "delete", accessor)
    cluster.cli("operator", "root", "keyring", "rotate", "-full")
    cluster.wait(
        lambda: cluster.api().delete(f"/v1/operator/keyring/key/{stolen_key}") or True,
        "re-encryption",
    )

    # A client that misses the rotation rejoins as the same node.
    cluster.stop("c1")
    printed = cluster.cli("cluster", "rotate-ca", "-force")
    assert "Left Behind" in printed
    assert "holds the key" not in printed
    assert "rejoined" in cluster.join("c1")
    assert [stub["ID"] for stub in cluster.api().get("/v1/nodes")] == [node["ID"]]

    assert cluster.voters() == ["s1", "s2"]
    assert cluster.status("s1", token=stolen_token) == 403
    assert cluster.api().get("/v1/var/load")["Items"]
    assert cluster.ca("s3").read_text() != cluster.ca("s1").read_text()
    assert "before server s3 was revoked" in cluster.cli("operator", "snapshot", "restore", before)
    assert cluster.status("s1", token=stolen_token) == 403
    assert "s3" in cluster.cli("cluster", "revocations")
