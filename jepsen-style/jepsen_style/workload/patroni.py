"""Run the ledger against the job that `nomadpy postgres create` deploys."""

import contextlib
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.fixtures.postgres import MMDEBSTRAP, base_image_archive
from jepsen_style.workload import point_in_time
from jepsen_style.workload.addresses import _NETWORK
from jepsen_style.workload.ledger import PostgresLedger
from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.volumes import wait_until_offered
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import CANARY, Outcome, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError
from nomadpy.postgres import control, job, parameters, record, tls, volumes

_BASE, _IMAGE = "postgres-base:local", "postgres-member:local"


class ReplicatedLedger(PostgresLedger):
    """Three members with default settings, plus a mapped port and commit timestamps. A fourth client node becomes the spare."""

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
    _has_restored = False

    def deploy(self, client: NodeClient) -> None:
        self._build_image()
        database = record.new(self.job_id("db").lower(), "default")
        database.members, database.replication, database.memory_mb = 3, self.replication, 512
        database.image, database.app_password = _IMAGE, CANARY
        database.backup = "volume:backups"
        tls.provide(database)
        with self._api(client) as api:
            self._register_backup_volume(api)
            volumes.provide(api, database)
            record.save(api, database)
            parsed = job.parse(api, database)
            network = parsed["TaskGroups"][0]["Networks"][0]
            network["ReservedPorts"] = [{"Label": "sql", "Value": self.port}]
            api.put("/v1/jobs", {"Job": parsed})
            control.wait_until_ready(api, database, backups=True)
            values = {"track_commit_timestamp": "on"}
            parameters.change(api, database, values, point_in_time.runner(api), restart=True)

    def finals(self) -> list[Request]:
        # This is called for each server, and one round of restores is enough.
        return super().finals() + ([Request(f="restore")] if not self._has_restored else [])

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f != "restore":
            return super().perform(client, request)
        try:
            with self._api(client) as api:
                report = point_in_time.restore_samples(api, self.job_id("db").lower())
        except CliError as error:
            raise NotDoneError(str(error)) from error
        self._has_restored = True
        return Outcome(type="ok", value=report)

    def check(self, history: History) -> list[Result]:
        reports = [call.done.value for call in history.calls("restore") if call.outcome == "ok"]
        return [*super().check(history), point_in_time.check_restores(reports)]

    def _api(self, client: NodeClient) -> contextlib.closing[Client]:
        certificates = self.cluster.certificates
        settings = Settings(
            address=f"https://{self.cluster.hosts[client.name].http}",
            ca_cert=str(certificates / "nomad-agent-ca.pem"),
            client_cert=str(certificates / "global-cli-nomad.pem"),
            client_key=str(certificates / "global-cli-nomad-key.pem"),
        )
        return contextlib.closing(Client(settings))

    def _register_backup_volume(self, api: Client) -> None:
        """Every node sees this directory, and no power cut affects it."""
        directory = self.cluster.folder.parent / "backups"
        directory.mkdir()
        os.chown(directory, 5432, 5432)
        access = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
        volume = {"Name": "backups", "HostPath": str(directory), "RequestedCapabilities": [access]}
        for node in volumes.list_nodes(api):
            body = {"Volume": volume | {"NodeID": node.id, "Replication": {"Enabled": False}}}
            wait_until_offered(api, api.put("/v1/volume/host/register", body)["Volume"])

    def _build_image(self) -> None:
        daemon = self.cluster.fixtures[PrivateDaemon.need]
        if isinstance(daemon, PrivateDaemon):
            _build_with(["docker", f"--host={daemon.endpoint}"])
            return
        first, *others = (self.cluster.lab_hosts[name] for name in self.cluster.agent_names)
        _build_with([*first.inside(), "docker", "--host=unix:///run/docker.sock"])
        archive = self.cluster.folder.parent / "member.tar"
        first.run(f"docker save --output {archive} {_IMAGE} && sync -f /")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.run(f"docker load < {archive} && sync -f /"), others))
        archive.unlink()


def _build_with(docker: list[str]) -> None:
    build = ["build", "--network=none", f"--build-arg=BASE={_BASE}", f"--tag={_IMAGE}"]
    for arguments in (
        ["import", "-", _BASE],
        [*build, str(job.IMAGE_CONTEXT)],
    ):
        # A lab host may not see the archive's directory.
        with base_image_archive().open("rb") as archive:
            done = subprocess.run(
                [*docker, *arguments], stdin=archive, capture_output=True, text=True, check=False
            )
        if done.returncode:
            raise RuntimeError(f"docker {arguments[0]} failed: {done.stderr[-1000:]}")


class AsynchronousLedger(ReplicatedLedger):
    """Shows that the ledger detects losses: an isolated primary keeps acknowledging writes until it is demoted."""

    name: ClassVar[str] = "postgres-async"
    about: ClassVar[str] = "the same with asynchronous replication, which must lose writes"
    replication: ClassVar[str] = "async"
