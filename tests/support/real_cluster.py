"""Real clusters for tests, with query helpers and complete cleanup.

nomadpy.demo runs the processes. This module adds job builders, waiting for states, and cleanup that stops tasks even if
their agent is dead.
"""

import contextlib
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from docker.errors import APIError

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import Daemon, LocalCluster
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import (
    allocations_below,
    control_groups,
    end_processes_of,
    remove_folder,
)

SECOND = 1_000_000_000
LABEL = "com.hashicorp.nomad.alloc_id"
TERMINAL = ("complete", "failed", "lost")

Json = dict[str, Any]


# -- jobs ---------------------------------------------------------------------------------------------------


def shell(script: str, *, name: str = "main", **fields: Any) -> Json:
    """A raw_exec task that runs a shell script."""
    return _task(name, "raw_exec", {"command": "/bin/sh", "args": ["-c", script]}, fields)


def isolated(script: str, *, name: str = "main", **fields: Any) -> Json:
    """An exec task that runs a shell script; `Config` adds to its configuration."""
    config = {"command": "/bin/sh", "args": ["-c", script], **fields.pop("Config", {})}
    return _task(name, "exec", config, fields)


def contained(image: str, script: str, *, name: str = "main", **fields: Any) -> Json:
    """A docker task that runs a shell script; `Config` adds to its configuration."""
    config = {"image": image, "command": "sh", "args": ["-c", script], **fields.pop("Config", {})}
    return _task(name, "docker", config, fields)


def _task(name: str, driver: str, config: Json, fields: Json) -> Json:
    return {
        "Name": name,
        "Driver": driver,
        "Config": config,
        "KillTimeout": 2 * SECOND,
        "Resources": {"CPU": 20, "MemoryMB": 32},
        "LogConfig": {"MaxFiles": 3, "MaxFileSizeMB": 3},
        **fields,
    }


def group(*tasks: Json, name: str = "group", count: int = 1, **fields: Any) -> Json:
    """A task group that is healthy after half a second and requests little disk."""
    return {
        "Name": name,
        "Count": count,
        "Tasks": list(tasks),
        "EphemeralDisk": {"SizeMB": 20},
        "Update": {"MinHealthyTime": SECOND // 2, "HealthCheck": "task_states"},
        **fields,
    }


def job(job_id: str, *groups: Json, kind: str = "service", **fields: Any) -> Json:
    """A job; a batch job has no update block."""
    if kind != "service":
        groups = tuple({k: v for k, v in g.items() if k != "Update"} for g in groups)
    return {
        "ID": job_id,
        "Name": job_id,
        "Type": kind,
        "Datacenters": ["dc1"],
        "TaskGroups": list(groups),
        **fields,
    }


def on_node(name: str) -> Json:
    """A constraint that names the node."""
    return {"LTarget": "${node.unique.name}", "RTarget": name, "Operand": "="}


# -- the cluster ---------------------------------------------------------------------------------------------


class RealCluster(LocalCluster):
    """A LocalCluster with test helpers. Exiting it stops daemons, tasks and containers."""

    def __init__(
        self, folder: Path, docker: Docker | None, docker_hosts: Sequence[str] = (), **options: Any
    ) -> None:
        """docker_hosts: a separate Docker endpoint for each client."""
        super().__init__(folder, docker_host=docker.endpoint if docker else "", **options)
        self.docker = docker
        self._docker_hosts = docker_hosts

    def configuration(self, daemon: Daemon) -> str:
        """See LocalCluster."""
        if self._docker_hosts and daemon in self.clients:
            self._docker_host = self._docker_hosts[self.clients.index(daemon)]
        return super().configuration(daemon)

    @property
    def any_api(self) -> ApiClient:
        """Return a client for any responsive server. One that just started may not respond yet."""

        def poll() -> ApiClient | None:
            servers = [d for d in self.running() if d.role == "server"]
            return next((self.api(d) for d in servers if _listens(d)), None)

        client: ApiClient = until(poll, seconds=30, what="a server that answers")
        return client

    def command(self, daemon: Daemon, *words: str) -> str:
        """Run `nomadpy WORDS` against a node and return what it printed."""
        done = subprocess.run(
            [sys.executable, "-m", "nomadpy", *words],
            env={**os.environ, **self.environment(daemon)},
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def daemon(self, name: str) -> Daemon:
        """A node by its name."""
        return next(d for d in (*self.servers, *self.clients) if d.name == name)

    def run(
        self, job_spec: Json, *, api: ApiClient | None = None, count: int | None = None
    ) -> list[Json]:
        """Register a job and wait until every group reaches its count."""
        (api or self.any_api).put("/v1/jobs", {"Job": job_spec})
        if count is None:
            count = sum(g["Count"] for g in job_spec["TaskGroups"])
        return self.wait_allocs(job_spec["ID"], "running", count)

    def allocs(self, job_id: str, *, status: str = "") -> list[Json]:
        """Return a job's allocations, optionally filtered by client status."""
        rows: list[Json] = self.any_api.get(f"/v1/job/{job_id}/allocations")
        return [a for a in rows if not status or a["ClientStatus"] == status]

    def wait_allocs(
        self, job_id: str, status: str, count: int, *, seconds: float = 40
    ) -> list[Json]:
        """Wait for exactly `count` allocations with this client status, and return them."""

        def poll() -> list[Json] | None:
            allocs = self.allocs(job_id, status=status)
            return allocs if len(allocs) == count else None

        try:
            result: list[Json] = until(poll, seconds=seconds, what=f"{count} {status} of {job_id}")
        except TimeoutError as error:
            raise AssertionError(f"{error}\n{self.explain(job_id)}") from error
        return result

    def explain(self, job_id: str) -> str:
        """Describe a job's allocations and evaluations for a failure message."""
        lines = []
        for alloc in self.allocs(job_id):
            lines.append(
                f"{alloc['Name']} {alloc['ID'][:8]} on {alloc['NodeName']}: {alloc['DesiredStatus']}"
                f"/{alloc['ClientStatus']} {alloc['ClientDescription']}"
            )
            for name, state in (alloc["TaskStates"] or {}).items():
                lines += [f"  {name}: {e['Type']}: {e['DisplayMessage']}" for e in state["Events"]]
        for evaluation in self.any_api.get(f"/v1/job/{job_id}/evaluations"):
            lines.append(
                f"evaluation {evaluation['TriggeredBy']}: {evaluation['Status']} {evaluation.get('StatusDescription', '')}"
            )
            lines.append(f"  {evaluation.get('FailedTGAllocs')}")
        return "\n".join(lines)

    def alloc(self, alloc_id: str) -> Json:
        rows: Json = self.any_api.get(f"/v1/allocation/{alloc_id}")
        return rows

    def logs(self, alloc: Json, *, task: str = "main", kind: str = "stdout") -> str:
        """Return a task's full log."""
        path = f"/v1/client/fs/logs/{alloc['ID']}"
        return str(self.any_api.get(path, task=task, type=kind, plain="true"))

    def wait_log(self, alloc: Json, text: str, *, seconds: float = 20, **options: str) -> str:
        """Wait until a task's log contains `text`, and return the log."""

        def poll() -> str:
            log = self.logs(alloc, **options)
            return log if text in log else ""

        return str(until(poll, seconds=seconds, what=f"{text!r} in the log of {alloc['Name']}"))

    def shared(self, alloc: Json) -> Path:
        """The allocation's shared directory on this machine."""
        return self.daemon(alloc["NodeName"]).folder / "data" / "alloc" / alloc["ID"] / "alloc"

    def open_dynamic_ports(self) -> None:
        """Let machines outside the cluster reach them."""
        self.any_api.put("/v1/cluster/settings", {"Set": {"network.dynamic_ports_allow": "all"}})

    def stop_job(self, job_id: str, *, seconds: float = 30) -> None:
        """Stop a job and wait until its tasks have exited."""
        self.any_api.delete(f"/v1/job/{job_id}")
        until(
            lambda: all(a["ClientStatus"] in TERMINAL for a in self.allocs(job_id)),
            seconds=seconds,
            what=f"{job_id} to stop",
        )

    def container(self, alloc: Json) -> Json:
        """Return Docker's description of the allocation's only container."""
        assert self.docker is not None
        with contextlib.closing(self.docker.client()) as client:
            containers = client.containers.list(
                all=True, filters={"label": f"{LABEL}={alloc['ID']}"}
            )
            assert len(containers) == 1, f"{len(containers)} containers of {alloc['ID']}"
            attrs: Json = containers[0].attrs
            return attrs

    # -- cleanup -----------------------------------------------------------------------------------

    def remove(self) -> None:
        """Stop everything that the cluster started, including orphans, and remove its files."""
        self.stop()
        if self.docker is not None:
            _remove_containers(self.docker, allocations_below(self.folder))
        end_processes_of(self.folder)
        remove_folder(self.folder)


@contextlib.contextmanager
def real_cluster(
    docker: Docker | None = None, *, acl: bool = False, **options: Any
) -> Iterator[RealCluster]:
    """A started cluster with a leader and ready nodes. acl: with access control. options: as LocalCluster's."""
    for extra in ("server_extra", "client_extra") if acl else ():
        options[extra] = options.get(extra, "") + "acl {\n  enabled = true\n}\n"
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-e2e-"))
    cluster = RealCluster(directory, docker, **options)
    try:
        cluster.prepare()
        cluster.start()
        cluster.wait_leader(seconds=60)
        if acl:
            cluster.token = cluster.any_api.put("/v1/acl/bootstrap")["SecretID"]
        cluster.wait_nodes(len(cluster.clients))
        yield cluster
    finally:
        cluster.remove()


def _remove_containers(docker: Docker, alloc_ids: set[str]) -> None:
    with contextlib.closing(docker.client()) as client:
        for container in client.containers.list(all=True, ignore_removed=True):
            if container.labels.get(LABEL) in alloc_ids:
                try:
                    container.remove(force=True, v=True)
                except APIError as error:
                    # Docker may still be carrying out the stopped agent's request to remove it.
                    if error.status_code not in (404, 409):
                        raise


def processes_in(alloc_ids: set[str]) -> list[int]:
    """Return the host PIDs of these allocations' tasks."""
    pids = set()
    for directory in control_groups(alloc_ids):
        with contextlib.suppress(FileNotFoundError):
            pids |= {int(pid) for pid in (directory / "cgroup.procs").read_text().split()}
    return sorted(pids)


def _listens(daemon: Daemon) -> bool:
    host, _, port = daemon.http.rpartition(":")
    try:
        socket.create_connection((host, int(port)), timeout=2).close()
    except OSError:
        return False
    return True
