"""`./run demo`: starts a real cluster on this machine, runs a job in containers and processes, and kills the leader.

With --once, it then cleans up and exits. Otherwise, the cluster runs until Ctrl-C.
"""

import argparse
import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import Daemon, LocalCluster
from nomadpy.demo.dockerd import Docker, DockerUnavailableError, find_or_start, make_image
from nomadpy.demo.temporary import folder_of_demo, until_interrupted
from nomadpy.runtime.clock import SystemClock

PROCESS_SCRIPT = 'echo "process $$ on $NOMAD_ALLOC_NAME"; i=0; while true; do i=$((i+1)); echo "tick $i"; sleep 1; done'
CONTAINER_SCRIPT = 'echo "container on $NOMAD_ALLOC_NAME"; i=0; while true; do i=$((i+1)); echo "tick $i"; sleep 1; done'


class Tour:
    """Runs and narrates the steps of the demo."""

    def __init__(self, cluster: LocalCluster, docker: Docker | None) -> None:
        self._cluster = cluster
        self._docker = docker
        self._clock = SystemClock()
        self._started_at = self._clock.monotonic()

    def say(self, text: str = "") -> None:
        """Print a line with the elapsed time."""
        stamp = f"[{self._clock.monotonic() - self._started_at:5.1f} s] " if text else ""
        print(stamp + text, flush=True)

    def run(self) -> None:
        """Run all steps, raising on the first failure."""
        cluster = self._cluster
        cluster.prepare()
        self.say(
            f"Created a CA and certificates for the servers, clients, and CLI: {cluster.certificates}"
        )
        started = self._clock.monotonic()
        cluster.start()
        leader = cluster.wait_leader()
        nodes = cluster.wait_nodes(len(cluster.clients))
        elapsed_s = self._clock.monotonic() - started
        self.say(
            f"3 servers and {len(nodes)} clients started in {elapsed_s:.1f} s with mutual TLS; the leader is "
            f"{leader.name}"
        )
        api = cluster.api(cluster.clients[0])
        before = self._first_job(api)
        self._kill_leader(leader, before)

    def _first_job(self, api: ApiClient) -> dict[str, dict[str, Any]]:
        job = self.job()
        submitted = self._clock.monotonic()
        api.put("/v1/jobs", {"Job": job})
        allocs = self._wait_running(api, "demo", sum(g["Count"] for g in job["TaskGroups"]))
        elapsed_s = self._clock.monotonic() - submitted
        self.say(
            f"Submitted job demo through a client's API: {len(allocs)} allocations running after {elapsed_s:.1f} s"
        )
        for alloc in allocs:
            where = self._identity(alloc)
            line = self._first_log_line(api, alloc)
            self.say(
                f"  {alloc['ID'][:8]}  {alloc['TaskGroup']:<10} on {alloc['NodeName']}  {where}  log: {line}"
            )
        return {a["ID"]: {"alloc": a, "identity": self._identity(a)} for a in allocs}

    def _kill_leader(self, leader: Daemon, before: dict[str, dict[str, Any]]) -> None:
        cluster = self._cluster
        self.say(f"Killing the leader, {leader.name} (pid {leader.pid}), with SIGKILL")
        leader.kill()
        killed = self._clock.monotonic()
        survivor = next(s for s in cluster.servers if s is not leader)
        api = cluster.api(survivor)
        second = {**self.job(), "ID": "second", "Name": "second"}
        second["TaskGroups"] = [second["TaskGroups"][-1]]

        def register() -> bool:
            return api.send("PUT", "/v1/jobs", {"Job": second}, timeout_s=10).status == 200

        until(register, seconds=20, what="the next write to be accepted")
        elapsed_s = self._clock.monotonic() - killed
        successor = cluster.wait_leader()
        self.say(
            f"{successor.name} is the new leader; the next write was accepted {elapsed_s:.1f} s after the kill"
        )
        self._wait_running(api, "second", 2)
        kept = 0
        for known in before.values():
            if self._identity(known["alloc"]) != known["identity"]:
                raise RuntimeError(f"allocation {known['alloc']['ID']} was disrupted")
            kept += 1
        self.say(
            f'All {kept} tasks kept their PIDs and containers, and job "second" is running too'
        )

    # -- the job --------------------------------------------------------------------------------------------

    def job(self) -> dict[str, Any]:
        """Return the demo job, which runs plain processes and, if Docker is available, containers."""
        groups = []
        if self._docker is not None:
            config = {
                "image": make_image(self._docker),
                "command": "sh",
                "args": ["-c", CONTAINER_SCRIPT],
            }
            groups.append(_group("containers", "docker", config))
        config = {"command": "/bin/sh", "args": ["-c", PROCESS_SCRIPT]}
        groups.append(_group("processes", "raw_exec", config))
        return {
            "ID": "demo",
            "Name": "demo",
            "Type": "service",
            "Datacenters": ["dc1"],
            "TaskGroups": groups,
        }

    # -- inspection -------------------------------------------------------------------------------------------

    def _wait_running(self, api: ApiClient, job_id: str, count: int) -> list[dict[str, Any]]:
        def poll() -> list[dict[str, Any]] | None:
            allocs = api.get(f"/v1/job/{job_id}/allocations")
            running = [a for a in allocs if a["ClientStatus"] == "running"]
            return running if len(running) == count else None

        running_allocs: list[dict[str, Any]] = until(
            poll, seconds=60, what=f"{count} running allocations"
        )
        return running_allocs

    def _first_log_line(self, api: ApiClient, alloc: dict[str, Any]) -> str:
        def poll() -> str:
            text = api.get(
                f"/v1/client/fs/logs/{alloc['ID']}", task="main", type="stdout", plain="true"
            )
            return str(text).split("\n", 1)[0]

        return str(until(poll, seconds=10, what="a log line"))

    def _identity(self, alloc: dict[str, Any]) -> str:
        """Return `pid N` or `container ID`, which must not change during the failover."""
        if alloc["TaskGroup"] == "containers":
            assert self._docker is not None
            client = self._docker.client()
            try:
                label = f"com.hashicorp.nomad.alloc_id={alloc['ID']}"
                containers = client.containers.list(filters={"label": label})
                return f"container {containers[0].id[:12]}" if containers else "no container"
            finally:
                client.close()
        node = alloc["NodeName"]
        home = next(d for d in self._cluster.clients if d.name == node)
        api = self._cluster.api(home)
        line = self._first_log_line(api, alloc)
        pid = int(line.split()[1])
        alive = os.path.exists(f"/proc/{pid}")
        return f"pid {pid}" if alive else f"pid {pid} is gone"

    def farewell(self) -> None:
        """Print suggested next steps."""
        daemon = self._cluster.clients[0]
        print("\nTry these commands in another terminal:\n")
        for name, value in self._cluster.environment(daemon).items():
            print(f"  export {name}={value}")
        print("\n  ./run nomadpy job status demo")
        print("  ./run nomadpy node status")
        print("  ./run nomadpy server members")
        print("  ./run nomadpy operator raft list-peers")
        print(f"\nAPI: https://{daemon.http}   Logs and data: {self._cluster.folder}")
        print("Press Ctrl-C to stop the demo.\n", flush=True)


def _group(name: str, driver: str, config: dict[str, Any]) -> dict[str, Any]:
    return {
        "Name": name,
        "Count": 2,
        "Update": {"MinHealthyTime": 1_000_000_000, "HealthCheck": "task_states"},
        "Tasks": [
            {
                "Name": "main",
                "Driver": driver,
                "Config": config,
                "KillTimeout": 2_000_000_000,
                "Resources": {"CPU": 50, "MemoryMB": 32},
            }
        ],
    }


@contextlib.contextmanager
def _docker(directory: Path) -> Iterator[Docker | None]:
    try:
        docker = find_or_start(directory)
    except DockerUnavailableError as reason:
        print(f"Using processes only: {reason}", flush=True)
        yield None
        return
    try:
        yield docker
    finally:
        docker.close()


def main() -> int:
    """Run the demo; returns the exit code."""
    parser = argparse.ArgumentParser(prog="./run demo", description=__doc__)
    parser.add_argument("--once", action="store_true", help="clean up and exit after the tour")
    options = parser.parse_args()
    with folder_of_demo() as (directory, outcome), _docker(directory / "docker") as docker:
        endpoint = docker.endpoint if docker is not None else ""
        cluster = LocalCluster(directory, docker_host=endpoint)
        with until_interrupted(cluster):
            tour = Tour(cluster, docker)
            tour.run()
            if not options.once:
                tour.farewell()
                signal.pause()
    if options.once and not outcome.failed:
        print("Stopped the demo and removed its files.", flush=True)
    return 1 if outcome.failed else 0


if __name__ == "__main__":
    os.umask(0o077)
    sys.exit(main())
