"""Shared code for workloads that run real tasks: job definitions and observations of the cluster."""

from __future__ import annotations

from typing import Any, ClassVar

from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.docker import PrivateDaemon
from nomadpy.faults.checkers.cluster.placement import Look, Row
from nomadpy.faults.task_processes import live_tasks
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Workload
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.faults.workloads.jobs_set import remove_jobs

QUICK_NODES = 'server {\n  min_heartbeat_ttl      = "1s"\n  heartbeat_grace        = "2s"\n  failover_heartbeat_ttl = "4s"\n}\n'
"""Makes servers mark a client down within the duration of a fault."""
SLEEP = ["/bin/sleep", "100000"]
RESTART_SOON = {
    "Attempts": 20,
    "Interval": 60_000_000_000,
    "Delay": 1_000_000_000,
    "Mode": "delay",
}
"""A container that was taken away is back within seconds, on the same agent."""
ASK_S = 3.0
PROXY_PORTS = 21_000
"""The first of the per-worker service ports."""
TERMINAL = ("complete", "failed", "lost")


class OnAgents(Workload):
    """A workload that runs tasks. Job IDs start with `prefix`, which distinguishes them from other processes."""

    needs: ClassVar[frozenset[str]] = frozenset({"agents"})

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix.replace("/", "-"), reads)
        self._cluster: OwnCluster | None = None

    def attach(self, cluster: OwnCluster) -> None:
        """Set the cluster to observe. Call this before the first request."""
        self._cluster = cluster

    def set_up(self) -> None:
        """Start whatever must be running before the first fault."""

    @property
    def cluster(self) -> OwnCluster:
        """The cluster under test; there is always one of the kit's own, for it has agents."""
        assert self._cluster is not None
        return self._cluster

    def job_id(self, key: str) -> str:
        """The id of the job that a history calls `key`."""
        return f"{self.prefix}-{key}"

    # -- requests -----------------------------------------------------------------------------------------------

    def register(self, client: NodeClient, job: dict[str, Any]) -> Outcome:
        """Register a job; version: its JobModifyIndex."""
        answer = client.send("PUT", "/v1/jobs", {"Job": job})
        if answer.status == 200:
            return Outcome(type="ok", version=int(answer.body["JobModifyIndex"]))
        return Outcome(type="fail", error=f"{answer.status} {answer.body}")

    def purge(self, client: NodeClient, key: str) -> Outcome:
        """Stop a job and forget it."""
        answer = client.send("DELETE", f"/v1/job/{self.job_id(key)}", query={"purge": "true"})
        if answer.status == 200:
            return Outcome(type="ok", version=answer.index)
        return Outcome(type="fail", error=f"{answer.status} {answer.body}")

    def ask(self, client: NodeClient, path: str, **query: str) -> Answer:
        """Read at the client's node, or at any server when that does not answer. Raises NotDoneError when none does."""
        try:
            answer = client.send("GET", path, query=query or None)
        except (NotDoneError, OutcomeUnknownError) as error:
            return self._ask_others(client.name, path, query, str(error))
        if answer.status not in (200, 404):
            raise NotDoneError(f"{answer.status} {answer.body}")
        return answer

    def _ask_others(self, but: str, path: str, query: dict[str, str], reason: str) -> Answer:
        for name in self.cluster.names:
            if name == but:
                continue
            other = self.cluster.client(name, ASK_S)
            try:
                answer = other.send("GET", path, query=query or None)
            except (NotDoneError, OutcomeUnknownError) as error:
                reason = str(error)
                continue
            finally:
                other.close()
            if answer.status in (200, 404):
                return answer
            reason = f"{answer.status} {answer.body}"
        raise NotDoneError(f"not read: {reason}")

    def allocs(self, client: NodeClient, **query: str) -> list[dict[str, Any]]:
        """The allocations of this run's jobs."""
        rows: list[dict[str, Any]] = self.ask(client, "/v1/allocations", **query).body
        return [row for row in rows if row["JobID"].startswith(self.prefix)]

    def look(self, client: NodeClient) -> Look:
        """Read the servers' state, then the running processes. Terminal allocations without a process are omitted."""
        nodes = {n["ID"]: n["Status"] for n in self.ask(client, "/v1/nodes").body}
        rows = self.allocs(client, task_states="false")
        live = live_tasks(self.prefix)
        running = {process.alloc for process in live}
        return Look(
            nodes=nodes,
            allocs=[row_of(r) for r in rows if not is_over(r) or r["ID"] in running],
            live=live,
        )

    def clean(self, client: NodeClient) -> int:
        return remove_jobs(client, self.prefix)

    # -- jobs ---------------------------------------------------------------------------------------------------

    def job(
        self,
        key: str,
        *,
        count: int = 1,
        command: list[str] | None = None,
        kind: str = "service",
        env: dict[str, str] | None = None,
        cpu: int = 20,
        memory_mb: int = 16,
        proxy_port: int = 0,
        **group: Any,
    ) -> dict[str, Any]:
        """A job of one group with one task, in a container where the run has Docker, else on raw_exec. Tasks have a secret.

        proxy_port: where the nodes' proxies answer for the job's service; 0 for a job without one. Containers of the kit have no network,
        so they get none. group: further fields of the group.
        """
        program, *arguments = command or SLEEP
        config: dict[str, Any] = {"command": program, "args": arguments}
        docker = self._cluster.fixtures.get(PrivateDaemon.need) if self._cluster else None
        if isinstance(docker, PrivateDaemon):
            config.update(image=docker.image, network_mode="none")
            group = {"RestartPolicy": RESTART_SOON, **group}
        elif proxy_port:
            service = {"Name": self.job_id(key), "PortLabel": "http", "Proxy": {"Port": proxy_port}}
            ports = [{"DynamicPorts": [{"Label": "http"}]}]
            group = {"Services": [service], "Networks": ports, **group}
        task = {
            "Name": "task",
            "Driver": "docker" if "image" in config else "raw_exec",
            "Config": config,
            "Env": {"KIT_SECRET": CANARY, **(env or {})},
            "Resources": {"CPU": cpu, "MemoryMB": memory_mb},
            "KillTimeout": 2_000_000_000,
        }
        job_id = self.job_id(key)
        return {
            "ID": job_id,
            "Name": job_id,
            "Type": kind,
            "Datacenters": ["*"],
            "TaskGroups": [{"Name": "group", "Count": count, "Tasks": [task], **group}],
        }


def is_over(row: dict[str, Any]) -> bool:
    """Whether an allocation in a list no longer counts."""
    return row["DesiredStatus"] != "run" or row["ClientStatus"] in TERMINAL


def row_of(row: dict[str, Any]) -> Row:
    """What is kept of an allocation in a list."""
    return Row(
        id=row["ID"],
        name=row["Name"],
        job=row["JobID"],
        node=row["NodeID"],
        desired=row["DesiredStatus"],
        client=row["ClientStatus"],
    )
