"""Collects node and allocation usage cheaply, with one request per client and limited concurrency."""

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.models.nodes.stats import ResourceUsage
from nomadpy.runtime.clock import Clock, SystemClock

Row = dict[str, Any]
MAX_ASKED = 50
"""The number of clients queried per round. In larger clusters, those with the oldest data go first."""
ROUND_S = 1.0
"""Stop querying more clients once a round has taken this long."""
LIST_SHARE = 0.05
"""The maximum fraction of time to spend refreshing the node and allocation lists."""
_MIB = 1 << 20


class Use(NamedTuple):
    """The usage and capacity of an allocation or node, in MHz and bytes. -1 means unknown."""

    cpu_mhz: float = -1
    memory: float = -1
    cpu_given: float = 0
    memory_given: float = 0


class Sample(NamedTuple):
    """The latest metrics. `used` is keyed by node or allocation ID, and `silent` lists unresponsive nodes.

    `tasks` is keyed by allocation ID and task name. `health` is each job's health state, by job ID and namespace.
    """

    nodes: list[Row]
    allocs: list[Row]
    used: dict[str, Use]
    silent: dict[str, str]
    tasks: Mapping[str, Mapping[str, Use]] = frozendict()
    health: Mapping[tuple[str, str], str] = frozendict()


class Gatherer:
    """Collects all metrics through one agent, which forwards requests to the others."""

    def __init__(self, client: Client, clock: Clock | None = None) -> None:
        self._client = client
        self._clock = clock or SystemClock()
        self._nodes: list[Row] = []
        self._allocs: list[Row] = []
        self._used: dict[str, Use] = {}
        self._tasks: dict[str, dict[str, Use]] = {}
        self._silent: dict[str, str] = {}
        self._health: dict[tuple[str, str], str] = {}
        self._queried_s: dict[str, float] = {}
        self._lists_due_s = 0.0

    def round(self) -> Sample:
        """Query the clients that are due. Raises CliError if no list can be read."""
        started_s = self._clock.monotonic()
        if started_s >= self._lists_due_s:
            self._read_lists()
            took_s = self._clock.monotonic() - started_s
            self._lists_due_s = started_s + took_s / LIST_SHARE
        rows = [node for node in self._nodes if node["Status"] == "ready"] or self._allocs
        poll = self._poll_node if self._nodes else self._poll_alloc
        started_s = self._clock.monotonic()
        for row in sorted(rows, key=lambda item: self._queried_s.get(item["ID"], 0))[:MAX_ASKED]:
            if self._clock.monotonic() - started_s > ROUND_S:
                break
            self._queried_s[row["ID"]] = self._clock.monotonic()
            poll(row)
        return Sample(
            self._nodes,
            self._allocs,
            dict(self._used),
            dict(self._silent),
            dict(self._tasks),
            self._health,
        )

    def _read_lists(self) -> None:
        shared = {"resources": True, "stale": ""}
        try:
            self._nodes = self._client.get("/v1/nodes", shared, doing="querying nodes")
        except ApiError as error:
            if error.code != 403:
                raise
            # Users who cannot read nodes can still see their own jobs' usage.
            self._nodes = []
        self._allocs = self._client.get(
            "/v1/allocations",
            {**shared, "task_states": False, "filter": 'ClientStatus == "running"'},
            doing="querying allocations",
        )
        self._health = self._read_health()
        current_ids = {row["ID"] for rows in (self._nodes, self._allocs) for row in rows}
        self._used = {
            identity: use for identity, use in self._used.items() if identity in current_ids
        }
        self._tasks = {alloc: uses for alloc, uses in self._tasks.items() if alloc in current_ids}

    def _read_health(self) -> dict[tuple[str, str], str]:
        try:
            jobs = self._client.get("/v1/jobs", {"stale": ""}, doing="querying jobs")
        except ApiError as error:
            if error.code not in (403, 404):
                raise
            return {}
        return {
            (job["ID"], job["Namespace"]): job["Health"]["State"]
            for job in jobs
            if job.get("Health") and not (job["ParentID"] and job["Status"] == "dead")
        }

    def _poll_node(self, node: Row) -> None:
        query = {"node_id": node["ID"], "allocations": True}
        try:
            node_stats = self._client.get("/v1/client/stats", query, doing="querying a node")
        except CliError as error:
            self._silent[node["ID"]] = str(error).splitlines()[0]
            self._used.pop(node["ID"], None)
            return
        self._silent.pop(node["ID"], None)
        memory = node_stats.get("Memory") or {}
        self._used[node["ID"]] = Use(node_stats.get("CPUTicksConsumed", -1), memory.get("Used", -1))
        for identity, use in (node_stats.get("Allocations") or {}).items():
            self._used[identity] = Use(use["CPUMHz"], use["MemoryBytes"])
            # Earlier releases do not report tasks.
            self._tasks[identity] = {
                name: Use(task["CPUMHz"], task["MemoryBytes"])
                for name, task in (use.get("Tasks") or {}).items()
            }

    def _poll_alloc(self, alloc: Row) -> None:
        try:
            stats = self._client.get(f"/v1/client/allocation/{alloc['ID']}/stats")
        except CliError:
            self._used.pop(alloc["ID"], None)
            self._tasks.pop(alloc["ID"], None)
            return
        self._used[alloc["ID"]] = _use(stats)
        tasks = stats.get("Tasks") or {}
        self._tasks[alloc["ID"]] = {name: _use(task) for name, task in tasks.items()}


def _use(stats: Row) -> Use:
    usage = msgspec.convert(stats.get("ResourceUsage") or {}, ResourceUsage)
    return Use(
        usage.cpu_stats.total_ticks if usage.cpu_stats else -1,
        usage.memory_stats.held if usage.memory_stats else -1,
    )


def given_to(alloc: Row) -> tuple[float, float]:
    """Return the MHz and bytes reserved for an allocation."""
    tasks = given_to_tasks(alloc).values()
    return sum(cpu for cpu, _ in tasks), sum(memory for _, memory in tasks)


def given_to_tasks(alloc: Row) -> dict[str, tuple[float, float]]:
    """Return the MHz and bytes reserved for each of an allocation's tasks."""
    tasks = (alloc.get("AllocatedResources") or {}).get("Tasks") or {}
    return {
        name: (task["Cpu"]["CpuShares"], task["Memory"]["MemoryMB"] * _MIB)
        for name, task in tasks.items()
    }


def had_by(node: Row) -> tuple[float, float]:
    """Return a node's capacity in MHz and bytes."""
    resources = node.get("NodeResources") or {}
    return (
        (resources.get("Cpu") or {}).get("CpuShares", 0),
        (resources.get("Memory") or {}).get("MemoryMB", 0) * _MIB,
    )
