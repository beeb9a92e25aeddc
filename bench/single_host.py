"""A one-host cluster from `cluster init`, with a private Docker daemon. Use it only on an isolated host."""

import contextlib
import os
import shlex
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil

from bench import isolated_host
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import make_image, start_private
from nomadpy.runtime.units import SECOND
from nomadpy.sdk import Client

IMAGE = "nomadpy-bench:1"
NOMADPY = (sys.executable, "-m", "nomadpy")
TIMEOUT_S = 900
INIT_ATTEMPTS = 5


class SingleHost:
    """A running cluster. Creating it also logs this process in."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.config_dir = data_dir / "config"
        words = shlex.split((self.config_dir / "admin.env").read_text(), comments=True)
        os.environ.update(word.split("=", 1) for word in words if "=" in word)
        self.api = Client()

    def agent(self) -> psutil.Process:
        return psutil.Process(int((self.data_dir / "agent.lock").read_text()))

    def stop_agent(self) -> None:
        """Its tasks keep running."""
        with contextlib.suppress(psutil.NoSuchProcess):
            agent = self.agent()
            agent.terminate()
            agent.wait(TIMEOUT_S)

    def register(self, job: dict[str, Any]) -> int:
        """Return the job's modify index."""
        return self.api.request("PUT", "/v1/jobs", {"Job": job})["JobModifyIndex"]

    def deploy(self, jobs: list[dict[str, Any]]) -> None:
        """Register services, and wait for their deployments. Raises TimeoutError, RuntimeError."""
        for job_id, index in [(job["ID"], self.register(job)) for job in jobs]:
            self._wait_for_deployment(job_id, index)

    def _wait_for_deployment(self, job_id: str, index: int) -> None:
        def has_succeeded() -> bool:
            deployment = self.api.request("GET", f"/v1/job/{job_id}/deployment")
            if not deployment or deployment["CreateIndex"] < index:
                return False
            if deployment["Status"] == "failed":
                raise RuntimeError(f"{job_id} failed: {self.api.health(job_id).reason}")
            return deployment["Status"] == "successful"

        until(has_succeeded, seconds=TIMEOUT_S, what=f"{job_id} to deploy", every_s=0.5)


@contextlib.contextmanager
def single_host(settings: str = "") -> Iterator[SingleHost]:
    """settings: added to the agent's configuration."""
    directory = Path(tempfile.gettempdir())
    config_dir = directory / "node/config"
    config_dir.mkdir(parents=True)
    (config_dir / "bench.hcl").write_text(settings)
    with contextlib.ExitStack() as cleanup:
        docker = start_private(directory / "docker")
        cleanup.callback(docker.close)
        os.environ["DOCKER_HOST"] = docker.endpoint
        make_image(docker, IMAGE)
        _init(config_dir.parent)
        host = SingleHost(config_dir.parent)
        # Cgroups would outlive the namespaces.
        cleanup.callback(cli, "node", "cleanup", "-force", f"-config={config_dir}")
        cleanup.callback(host.stop_agent)
        cli("network", "enable", "-allow-unencrypted")
        yield host


def _init(data_dir: Path) -> None:
    """On a busy machine, `cluster init` can stop waiting for the agent. Running it again resumes."""
    for attempt in range(1, INIT_ATTEMPTS + 1):
        try:
            cli("cluster", "init", "-no-service", "-raw-exec", f"-data-dir={data_dir}")
            return
        except RuntimeError:
            if attempt == INIT_ATTEMPTS:
                raise


def cli(*arguments: str) -> None:
    """Raises RuntimeError."""
    isolated_host.run([*NOMADPY, *arguments])


def job(name: str, driver: str, config: dict[str, Any], **group: Any) -> dict[str, Any]:
    """Return a job with one small task."""
    task = {
        "Name": "main",
        "Driver": driver,
        "Config": config,
        "KillSignal": "SIGKILL" if driver == "docker" else "SIGTERM",
        "Resources": {"CPU": 20, "MemoryMB": 32},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
    }
    group |= {"Name": "main", "Tasks": [task], "EphemeralDisk": {"SizeMB": 10}}
    return {"ID": name, "Datacenters": ["dc1"], "TaskGroups": [group]}


def web_service(name: str, check: dict[str, Any]) -> dict[str, Any]:
    """Return a service on the port `http`, with a route and a check that runs every 10 seconds."""
    return {
        "Name": name,
        "PortLabel": "http",
        "Ingress": {"HostNames": [f"{name}.example.org"]},
        "Checks": [check | {"Interval": 10 * SECOND, "Timeout": 5 * SECOND}],
    }
