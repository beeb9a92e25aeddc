"""Run the ledger against the job that `nomadpy postgres create` deploys."""

from __future__ import annotations

import contextlib
import subprocess
from typing import ClassVar

from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.fixtures.postgres import MMDEBSTRAP, base_image_archive
from jepsen_style.workload.addresses import _NETWORK
from jepsen_style.workload.ledger import PostgresLedger
from nomadpy.api_client.client import Client, Settings
from nomadpy.demo.client import until
from nomadpy.faults.workloads.base import CANARY
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.postgres import job, record, volumes

_BASE, _IMAGE = "postgres-base:local", "postgres-member:local"


class ReplicatedLedger(PostgresLedger):
    """Three members with default settings, plus a mapped port. A fourth client node becomes the spare."""

    name: ClassVar[str] = "postgres"
    about: ClassVar[str] = "write to PostgreSQL with failover: one writer, and no lost write"
    needs: ClassVar[frozenset[str]] = PostgresLedger.needs | {PrivateDaemon.need, MMDEBSTRAP}
    configuration: ClassVar[dict[str, str]] = {
        "server": _NETWORK,
        "client": "consul {\n  builtin = true\n}\n",
    }
    runs_in_lab: ClassVar[bool] = True
    user: ClassVar[str] = "app"
    default_agents: ClassVar[int] = 4
    fault_scale: ClassVar[float] = 6.0
    replication: ClassVar[str] = "sync"

    def deploy(self, client: NodeClient) -> None:
        self._build_image()
        database = record.new(self.job_id("db").lower(), "default")
        database.members, database.replication, database.memory_mb = 3, self.replication, 512
        database.image, database.app_password = _IMAGE, CANARY
        certificates = self.cluster.certificates
        settings = Settings(
            address=f"https://{self.cluster.hosts[client.name].http}",
            ca_cert=str(certificates / "nomad-agent-ca.pem"),
            client_cert=str(certificates / "global-cli-nomad.pem"),
            client_key=str(certificates / "global-cli-nomad-key.pem"),
        )
        with contextlib.closing(Client(settings)) as api:
            volumes.provide(api, database)
            record.save(api, database)
            parsed = job.parse(api, database)
            network = parsed["TaskGroups"][0]["Networks"][0]
            network["ReservedPorts"] = [{"Label": "sql", "Value": self.port}]
            api.put("/v1/jobs", {"Job": parsed})
            until(
                lambda: api.get(f"/v1/job/{database.name}/health")["State"] == "healthy",
                seconds=300,
                what="the database",
                every_s=1,
            )
            database.state = "ready"
            record.save(api, database)

    def _build_image(self) -> None:
        daemon = self.cluster.fixtures[PrivateDaemon.need]
        if isinstance(daemon, PrivateDaemon):
            _build_with(["docker", f"--host={daemon.endpoint}"])
            return
        for name in self.cluster.agent_names:
            host = self.cluster.lab_hosts[name]
            _build_with([*host.inside(), "docker", "--host=unix:///run/docker.sock"])
            host.run("sync -f /")


def _build_with(docker: list[str]) -> None:
    build = ["build", "--network=none", f"--build-arg=BASE={_BASE}", f"--tag={_IMAGE}"]
    for arguments in (
        ["import", str(base_image_archive()), _BASE],
        [*build, str(job.IMAGE_CONTEXT)],
    ):
        done = subprocess.run([*docker, *arguments], capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"docker {arguments[0]} failed: {done.stderr[-1000:]}")


class AsynchronousLedger(ReplicatedLedger):
    """Shows that the ledger detects losses: an isolated primary keeps acknowledging writes until it is demoted."""

    name: ClassVar[str] = "postgres-async"
    about: ClassVar[str] = "the same with asynchronous replication, which must lose writes"
    replication: ClassVar[str] = "async"
