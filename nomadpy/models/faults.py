"""The faults that can be injected into nodes and services, and their status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NamedTuple

from nomadpy.models.base import Duration, Wire

if TYPE_CHECKING:
    from nomadpy.models.allocations.allocation import Allocation

LONGEST_S = 300.0
KILL_TASK = "kill-task"
NODE_FAULTS_SETTING = "chaos.node_faults"
SERVICE_FAULTS_FORMAT = 13
SERVICE_START_S = 12.0
"""The timeout for a node to start or undo a service fault."""

FaultKey = tuple[str, str]
"""A namespace and an ID."""

Family = Literal["process", "task", "network", "disk", "clock", "memory", "cpu"]


class Kind(NamedTuple):
    """A type of fault. Only one per `family` can be active on a node. `example` is a sample amount, or "" if it takes none."""

    family: Family
    example: str = ""
    unit: str = ""
    """What its FaultEffect counts."""


KINDS = {
    "kill-agent": Kind("process", unit="agents killed"),
    "pause-agent": Kind("process", unit="agents paused"),
    "restart-agent": Kind("process", unit="agents stopped"),
    KILL_TASK: Kind("task", unit="allocations killed"),
    "packet-slow": Kind("network", "200ms", unit="packets delayed"),
    "packet-loss": Kind("network", "30%", unit="packets dropped"),
    "partition": Kind("network", unit="packets dropped"),
    "disk-full": Kind("disk", unit="bytes filled"),
    "clock-skew": Kind("clock", "-30s", unit="readings skewed"),
    "memory-pressure": Kind("memory", "512MiB", unit="bytes allocated"),
    "cpu-pressure": Kind("cpu", "2", unit="milliseconds of CPU time used"),
}

SERVICE_KINDS = {
    "kill": Kind("task", unit="tasks killed"),
    "freeze": Kind("task", unit="tasks frozen"),
    "slow": Kind("network", "200ms", unit="packets delayed"),
    "loss": Kind("network", "30%", unit="packets dropped"),
    "cut": Kind("network", unit="packets dropped"),
    "reset": Kind("network", unit="resets sent"),
    "dns": Kind("network", unit="lookups rejected"),
}


class FaultEffect(Wire, frozen=True, kw_only=True):
    """What a fault was measured to do, such as 41 "packets dropped". A Count of 0 means that it tested nothing."""

    count: int = 0
    unit: str = ""

    def __str__(self) -> str:
        noun, _, rest = self.unit.partition(" ")
        return f"{self.count} {noun.removesuffix('s') if self.count == 1 else noun} {rest}"


class NodeFault(Wire, frozen=True, kw_only=True):
    """A fault on a node. `amount` is as requested, and `duration` and `remaining` are in nanoseconds."""

    id: str = ""
    node: str = ""
    fault: str = ""
    amount: str = ""
    duration: int = 0
    remaining: int = 0
    ended: bool = False
    effect: FaultEffect | None = None


class FaultList(Wire, frozen=True, kw_only=True):
    """The active faults. `servers` maps names to HTTP addresses, so that callers can fail over if theirs is affected."""

    faults: list[NodeFault]
    servers: dict[str, str]


class ServiceFaultSpec(Wire, frozen=True, kw_only=True):
    """A fault to inject into a job.

    Replica, an index or an allocation ID, limits it to one replica. Caller, a job ID, limits it to that job's link to Job.
    """

    fault: str = ""
    job: str = ""
    amount: str = ""
    replica: str = ""
    caller: str = ""
    duration: Duration = 0

    @property
    def injected_job(self) -> str:
        """The job whose allocations get the fault. Behind a proxy, only the caller can tell which connections are its own."""
        return self.caller or self.job

    @property
    def target(self) -> str:
        """The target as commands spell it."""
        caller = f"{self.caller}/" if self.caller else ""
        return caller + self.job + (f"#{self.replica}" if self.replica else "")


class ServiceFault(ServiceFaultSpec, frozen=True, kw_only=True):
    """A fault on a job. Times are Unix nanoseconds. Errors explains where it was not in effect for its whole duration."""

    id: str = ""
    namespace: str = ""
    start_time: int = 0
    end_time: int = 0
    ended: bool = False
    allocations: tuple[str, ...] = ()
    effect: FaultEffect = FaultEffect()
    errors: tuple[str, ...] = ()


class StoredFault(Wire, frozen=True, kw_only=True):
    """A service fault in the state.

    replica: the allocation name, which replacements inherit, and for a system job the node ID. "" matches any.
    node_ids: the nodes that may have been told to inject it.
    """

    status: ServiceFault = ServiceFault()
    replica: tuple[str, str] = ("", "")
    node_ids: tuple[str, ...] = ()

    @property
    def key(self) -> FaultKey:
        """The row's key."""
        return self.status.namespace, self.status.id

    def covers(self, alloc: Allocation) -> bool:
        """Whether the fault is injected into an allocation."""
        name, node_id = self.replica
        return (
            (alloc.namespace, alloc.job_id) == (self.status.namespace, self.status.injected_job)
            and name in ("", alloc.name)
            and node_id in ("", alloc.node_id)
        )
