"""Submit more work than fits, including conflicting ports, and read every allocation state."""

from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from jepsen_style.checkers.capacity import Has, State, Takes, check_capacity
from jepsen_style.workload.on_agents import QUICK_NODES, OnAgents, is_over
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError
from nomadpy.runtime.entropy import Entropy

WAIT_S = 2.0
REST_S = 0.8
PORTS = range(23801, 23804)


class Capacity(OnAgents):
    """The first worker watches allocations with blocking queries. Each of the others registers, updates and purges a job.

    Resources are requested as a percentage of a node. Tasks only sleep, because only the scheduler's decisions are
    checked.
    """

    name: ClassVar[str] = "capacity"
    about: ClassVar[str] = (
        "submit more than fits: no node is overcommitted, no port is assigned twice"
    )
    configuration: ClassVar[Mapping[str, str]] = {"server": QUICK_NODES}

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._sequence = 0
        self._job_by_worker: dict[int, str] = {}
        self._index = 0
        self._nodes: dict[str, Has] = {}

    def rest_s(self, worker: int) -> float:
        return 0.0 if worker == 0 else REST_S

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="look", value={"index": self._index})
        self._sequence += 1
        key = self._job_by_worker.setdefault(worker, f"{worker}-{self._sequence}")
        if source.uniform(0, 1) < 0.4:
            return Request(f="purge", key=key)
        value = {
            "count": source.choice((1, 2, 3)),
            "cpu": source.choice((5, 15, 30, 45)),
            "memory": source.choice((5, 20, 40)),
            "port": source.choice((0, *PORTS)),
        }
        return Request(f="run", key=key, value=value)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "look":
            index = (request.value or {}).get("index", 0)
            return Outcome(type="ok", value=msgspec.to_builtins(self._state(client, index)))
        if request.f == "purge":
            return self.purge(client, request.key)
        return self.register(client, self._job(client, request))

    def _job(self, client: NodeClient, request: Request) -> dict[str, Any]:
        smallest = self._smallest(client)
        spec = request.value
        ports = [{"Label": "dynamic"}]
        network: dict[str, Any] = {"Mode": "host", "DynamicPorts": ports}
        if spec["port"]:
            network["ReservedPorts"] = [{"Label": "fixed", "Value": spec["port"]}]
        return self.job(
            request.key,
            count=spec["count"],
            cpu=max(1, smallest.cpu * spec["cpu"] // 100),
            memory_mb=max(10, smallest.memory_mb * spec["memory"] // 100),
            Networks=[network],
        )

    def _smallest(self, client: NodeClient) -> Has:
        return min(self._resources(client).values(), key=lambda resources: resources.cpu)

    def _resources(self, client: NodeClient) -> dict[str, Has]:
        # Node capacity does not change during a run.
        if len(self._nodes) < len(self.cluster.agent_names):
            rows = self.ask(client, "/v1/nodes", resources="true").body
            self._nodes = {row["ID"]: _node_capacity(row) for row in rows}
        return self._nodes

    def _state(self, client: NodeClient, index: int) -> State:
        nodes = self._resources(client)
        query = {"resources": "true", "task_states": "false"}
        if index:
            query |= {"index": str(index), "wait": f"{WAIT_S:g}s"}
        response = self.ask(client, "/v1/allocations", **query)
        live = [row for row in response.body if not is_over(row)]
        return State(index=response.index, nodes=nodes, allocs=[_alloc_usage(row) for row in live])

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "look" and outcome.type == "ok":
            self._index = outcome.value["index"]
        if request.f == "purge" and outcome.type == "ok":
            self._job_by_worker.pop(worker, None)

    def finals(self) -> list[Request]:
        return [Request(f="look")]

    def check(self, history: History) -> list[Result]:
        return [check_capacity(history)]


def _node_capacity(row: dict[str, Any]) -> Has:
    total, reserved = row.get("NodeResources"), row.get("ReservedResources") or {}
    if not total:
        raise NotDoneError("a node does not report its resources")
    return Has(
        cpu=total["Cpu"]["CpuShares"] - (reserved.get("Cpu") or {}).get("CpuShares", 0),
        memory_mb=total["Memory"]["MemoryMB"] - (reserved.get("Memory") or {}).get("MemoryMB", 0),
    )


def _alloc_usage(row: dict[str, Any]) -> Takes:
    allocated = row["AllocatedResources"]
    tasks = allocated["Tasks"].values()
    ports = allocated["Shared"].get("Ports") or []
    return Takes(
        id=row["ID"],
        name=row["Name"],
        node=row["NodeID"],
        cpu=sum(task["Cpu"]["CpuShares"] for task in tasks),
        memory_mb=sum(task["Memory"]["MemoryMB"] for task in tasks),
        ports=[f"{port.get('HostIP', '')}:{port['Value']}" for port in ports],
    )
