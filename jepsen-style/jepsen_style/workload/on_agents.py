"""Shared code for workloads that run real tasks: job definitions and observations of the cluster."""

from typing import Any, ClassVar

from jepsen_style.checkers.placement import Look, Row
from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.docker import PrivateDaemon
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
"""Restarts a removed container on the same node within seconds."""
ASK_S = 3.0
PROXY_PORTS = 21_000
"""The first of the per-worker service ports."""
TERMINAL = ("complete", "failed", "lost")


class OnAgents(Workload):
    """A workload that runs tasks. Job IDs start with `prefix`, which distinguishes them from other processes."""

    needs: ClassVar[frozenset[str]] = frozenset({"agents"})
    runs_in_lab: ClassVar[bool] = False
    """Whether it works, and its checks can fail, when the nodes have their own file systems and Docker daemons."""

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
        """The cluster under test. The kit always owns it, because the workload needs client nodes."""
        assert self._cluster is not None
        return self._cluster

    def job_id(self, key: str) -> str:
        """Return the job ID for a history key."""
        return f"{self.prefix}-{key}"

    # -- requests -----------------------------------------------------------------------------------------------

    def register(self, client: NodeClient, job: dict[str, Any]) -> Outcome:
        """Register a job. The outcome's version is its JobModifyIndex."""
        response = client.send("PUT", "/v1/jobs", {"Job": job})
        if response.status == 200:
            return Outcome(type="ok", version=int(response.body["JobModifyIndex"]))
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def purge(self, client: NodeClient, key: str) -> Outcome:
        """Stop and purge a job."""
        response = client.send("DELETE", f"/v1/job/{self.job_id(key)}", query={"purge": "true"})
        if response.status == 200:
            return Outcome(type="ok", version=response.index)
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def ask(self, client: NodeClient, path: str, **query: str) -> Answer:
        """Read from the client's node, falling back to the other servers. Raises NotDoneError if none responds."""
        try:
            response = client.send("GET", path, query=query or None)
        except (NotDoneError, OutcomeUnknownError) as error:
            return self._query_other_servers(client.name, path, query, str(error))
        if response.status not in (200, 404):
            raise NotDoneError(f"{response.status} {response.body}")
        return response

    def _query_other_servers(
        self, excluded: str, path: str, query: dict[str, str], reason: str
    ) -> Answer:
        for name in self.cluster.names:
            if name == excluded:
                continue
            other = self.cluster.client(name, ASK_S)
            try:
                response = other.send("GET", path, query=query or None)
            except (NotDoneError, OutcomeUnknownError) as error:
                reason = str(error)
                continue
            finally:
                other.close()
            if response.status in (200, 404):
                return response
            reason = f"{response.status} {response.body}"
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
        """Build a single-task job with a secret. It uses Docker if the run has it, and raw_exec otherwise.

        proxy_port: the service's proxy port, or 0 for no service. The kit's containers have no network, so they get no
        service. group: additional task group fields.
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
    """Extract the recorded fields from an allocation list entry."""
    return Row(
        id=row["ID"],
        name=row["Name"],
        job=row["JobID"],
        node=row["NodeID"],
        desired=row["DesiredStatus"],
        client=row["ClientStatus"],
    )
