"""A cluster created by the previous release's `cluster init` is upgraded, downgraded, upgraded again, and finalized."""

import json
from pathlib import Path

import pytest

from nomadpy import __version__
from nomadpy.api_client.config_directory import config_directory
from nomadpy.fsm.formats import HIGHEST
from nomadpy.fsm.formats import PREVIOUS as PREVIOUS_FORMAT
from nomadpy.local.snapshots import SnapshotSource
from tests.support.drill.drill_releases import PREVIOUS, PREVIOUS_VERSION
from tests.support.real_cluster import contained, group, job, shell
from tests.support.upgrade.joined_cluster import CHECKOUT, hosts, release
from tests.support.waiting import wait

SERVER = """
server {
  raft_snapshot_threshold = 10
  state_check_interval    = "1s"
  heartbeat_grace         = "5m"
}
"""
CLIENT = """
plugin "docker" {{
  config {{
    endpoint = "{endpoint}"
  }}
}}
"""

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def pids_of(marker: str) -> set[str]:
    pids = set()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if path.read_bytes() == f"sleep\0{marker}\0".encode():
                pids.add(path.parent.name)
        except OSError:
            continue
    return pids


class Cluster:
    def __init__(self, add, old: Path, docker, image: str) -> None:
        self.servers = [add(f"server-{number}", old, SERVER) for number in (1, 2, 3)]
        self.client = add("client", old, CLIENT.format(endpoint=docker.endpoint))
        self.first, self.image = self.servers[0], image
        self.tasks: dict[str, tuple[str, set[str]]] = {}
        self.writes = 0
        self.first.set_up("init", "-server")
        autopilot = {"ServerStabilizationTime": "1s", "CleanupDeadServers": False}
        self.api.put("/v1/operator/autopilot/configuration", autopilot)
        for server in self.servers[1:]:
            server.join(self.first, "server")
        self.client.join(self.first, "client")
        self.wait_healthy()

    @property
    def api(self):
        return self.first.api

    def wait_healthy(self) -> None:
        health = "/v1/operator/autopilot/health"
        wait(lambda: self.api.get(health)["FailureTolerance"] == 1, "three healthy voters")

    def start_jobs(self, generation: str) -> None:
        """Start a task with each driver. The argument of its `sleep` identifies its process."""
        for driver in ("raw_exec", "exec", "docker"):
            job_id, marker = f"{generation}-{driver}", f"3600.{id(self)}{len(self.tasks)}"
            script = f"echo started; exec sleep {marker}"
            task = contained(self.image, script) if driver == "docker" else shell(script)
            service = {"Name": job_id.replace("_", "-"), "Provider": "nomad", "PortLabel": "http"}
            network = {"DynamicPorts": [{"Label": "http"}]}
            tasks = group(task | {"Driver": driver}, Services=[service], Networks=[network])
            self.api.put("/v1/jobs", {"Job": job(job_id, tasks)})
            self.tasks[job_id] = (marker, wait(lambda m=marker: pids_of(m), f"{job_id} to start"))

    def check_tasks(self) -> None:
        for job_id, (marker, pids) in self.tasks.items():
            (alloc,) = self.api.get(f"/v1/job/{job_id}/allocations")
            # Only an agent that has recovered the task can deliver a signal.
            path, request = f"/v1/client/allocation/{alloc['ID']}/signal", {"Signal": "SIGCONT"}
            wait(lambda p=path, r=request: [self.api.put(p, r)], f"the client to recover {job_id}")
            assert pids_of(marker) == pids, job_id
            assert self.api.get(f"/v1/service/{job_id.replace('_', '-')}")

    def stop_jobs(self, generation: str) -> None:
        for job_id in [name for name in self.tasks if name.startswith(generation)]:
            marker, _ = self.tasks.pop(job_id)
            self.api.delete(f"/v1/job/{job_id}")
            wait(lambda m=marker: not pids_of(m), f"{job_id} to stop")

    def write(self) -> None:
        self.writes += 1
        body = {"Items": {"number": str(self.writes)}}
        wait(lambda: self.api.put(f"/v1/var/write/{self.writes}", body), "a write")

    def restart_server(self, server, software: Path) -> None:
        """Return when the server has written a Raft snapshot with this software."""
        server.restart(software)
        before = server.stats()["raft"]["last_snapshot_index"]
        wait(
            lambda: self.write() or server.stats()["raft"]["last_snapshot_index"] != before,
            f"a Raft snapshot on {server.name}",
        )
        self.wait_healthy()

    def restart_client(self, software: Path, version: str) -> None:
        self.client.restart(software)
        (node,) = self.api.get("/v1/nodes")
        wait(
            lambda: (
                self.api.get(f"/v1/node/{node['ID']}")["Attributes"]["nomadpy.version"] == version
            ),
            f"the client to report {version}",
        )
        self.check_tasks()

    def check_servers(self, log_format: int) -> None:
        """All servers have the format, every write, and equal state."""
        self.write()
        index = int(self.first.stats()["raft"]["commit_index"])
        for server in self.servers:

            def has_compared(server=server):
                check = server.stats()["state_check"]
                return int(check["compared_index"]) >= index and check["compared_servers"] == "3"

            wait(has_compared, f"{server.name} to compare its state")
            assert server.stats()["state_check"]["differing_servers"] == ""
            assert server.stats()["nomad"]["log_format"] == str(log_format)
        assert len(self.api.get("/v1/vars")) == self.writes
        assert self.api.get("/v1/var/write/1")["Items"] == {"number": "1"}


def test_tasks_keep_their_pids_through_upgrade_downgrade_and_finalization(docker, image, tmp_path):
    old = release(PREVIOUS, tmp_path / "release")
    with hosts("127.0.36") as add:
        cluster = Cluster(add, old, docker, image)
        first, *others = cluster.servers
        cluster.start_jobs("old")

        cluster.restart_server(first, CHECKOUT)
        assert "in progress (waiting for server-2, server-3)" in first.cli("cluster", "status")
        assert "server-2, server-3" in first.cli("cluster", "finalize", status=1)
        for server in others:
            cluster.restart_server(server, CHECKOUT)
        cluster.restart_client(CHECKOUT, __version__)
        cluster.start_jobs("new")
        cluster.start_jobs("short-lived")
        status = json.loads(cluster.client.cli("cluster", "status", "-json"))
        assert status["Upgrade"]["State"] == "pending"
        for agent in (*status["Servers"], *status["Clients"]):
            assert agent["Version"] == __version__ != PREVIOUS_VERSION
            assert (
                status["Upgrade"]["AutoFinalizeAt"]
                < agent["Expiry"]["Certificate"]
                < agent["Expiry"]["CA"]
            )
        cluster.api.put(
            "/v1/acl/policy/ops", {"Name": "ops", "Rules": 'operator { policy = "read" }'}
        )
        token = cluster.api.put("/v1/acl/token", {"Type": "client", "Policies": ["ops"]})[
            "SecretID"
        ]
        assert "requires a token with node:read" in first.cli("cluster", "status", "-token", token)
        snapshot = tmp_path / "held.snap"
        first.cli("operator", "snapshot", "save", snapshot, NOMADPY_CONFIG_DIR=config_directory())
        # The previous release cannot decrypt a snapshot.
        with SnapshotSource(str(snapshot)).open() as decrypted:
            snapshot.write_bytes(decrypted.read())
        cluster.check_servers(PREVIOUS_FORMAT)

        cluster.restart_client(old, PREVIOUS_VERSION)
        for server in cluster.servers:
            cluster.restart_server(server, old)
        cluster.check_servers(PREVIOUS_FORMAT)
        cluster.check_tasks()
        cluster.stop_jobs("short-lived")
        first.run("operator", "snapshot", "inspect", snapshot)

        for server in cluster.servers:
            cluster.restart_server(server, CHECKOUT)
        cluster.restart_client(CHECKOUT, __version__)
        assert f"from {PREVIOUS_FORMAT} to {HIGHEST}" in cluster.client.cli("cluster", "finalize")
        cluster.check_servers(HIGHEST)
        cluster.check_tasks()
        for alloc in cluster.api.get("/v1/allocations"):
            assert alloc["TaskStates"]["main"]["Restarts"] == 0
        cluster.stop_jobs("")
        for host in (*cluster.servers, cluster.client):
            assert "Traceback" not in host.log()
            assert "from the others" not in host.log()
