"""The faults that can be injected into nodes and services, and their status."""

from __future__ import annotations

from typing import Literal, NamedTuple

from nomadpy.models.base import Duration, Wire

LONGEST_S = 300.0
KILL_TASK = "kill-task"

Family = Literal["process", "task", "network", "disk", "clock", "memory", "cpu"]


class Kind(NamedTuple):
    """A type of fault. Only one per `family` can be active on a node. `example` is a sample amount, or "" if it takes none."""

    family: Family
    example: str = ""


KINDS = {
    "kill-agent": Kind("process"),
    "pause-agent": Kind("process"),
    "restart-agent": Kind("process"),
    KILL_TASK: Kind("task"),
    "packet-slow": Kind("network", "200ms"),
    "packet-loss": Kind("network", "30%"),
    "partition": Kind("network"),
    "disk-full": Kind("disk"),
    "clock-skew": Kind("clock", "-30s"),
    "memory-pressure": Kind("memory", "512MiB"),
    "cpu-pressure": Kind("cpu", "2"),
}

SERVICE_KINDS = {
    "kill": Kind("task"),
    "freeze": Kind("task"),
    "slow": Kind("network", "200ms"),
    "loss": Kind("network", "30%"),
    "cut": Kind("network"),
    "reset": Kind("network"),
    "dns": Kind("network"),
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
