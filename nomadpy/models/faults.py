"""The faults that can be injected into nodes and services, and their status."""

import contextlib
import ipaddress
import re
from typing import TYPE_CHECKING, Literal, NamedTuple

from nomadpy.models.base import Duration, Wire, always

if TYPE_CHECKING:
    from nomadpy.models.allocations.allocation import Allocation

LONGEST_S = 300.0
KILL_TASK = "kill-task"
NODE_FAULTS_SETTING = "chaos.node_faults"
POWER_CUT = "power-cut"
VOLUME_FULL = "volume-full"
SYNC = "sync"
CUT_TO = "cut-to"
CUT_FROM = "cut-from"
KILLING_KINDS = ("kill", POWER_CUT)
INSTANT_KINDS = (*KILLING_KINDS, SYNC)
"""The service faults without a duration, unless they have StaysDown."""
DISK_KINDS = (POWER_CUT, VOLUME_FULL, SYNC)
"""The service faults that need a preview's disks."""
SPLIT = "split"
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
    POWER_CUT: Kind("task", unit="volumes cut off"),
    SPLIT: Kind("network", unit="packets dropped"),
    CUT_TO: Kind("network", unit="packets dropped"),
    CUT_FROM: Kind("network", unit="packets dropped"),
    VOLUME_FULL: Kind("disk", unit="volumes filled"),
    SYNC: Kind("disk", unit="volumes synced"),
}


def parse_endpoint(text: str) -> tuple[str, int] | None:
    """Parse NAME:PORT, IPV4:PORT or [IPV6]:PORT, or return None."""
    match = re.fullmatch(r"([a-z0-9_.-]{1,253}|\[[0-9a-f:]{2,39}\]):([0-9]{1,5})", text.lower())
    if match is None or not 0 < int(match[2]) < 65536:
        return None
    host = match[1].strip("[]")
    with contextlib.suppress(ValueError):
        return str(ipaddress.ip_address(host)), int(match[2])
    is_name = re.fullmatch(r"([\w-]{1,63}\.)*[a-z][\w-]{0,62}", match[1])
    return (host, int(match[2])) if is_name else None


def split_port(text: str) -> tuple[str, int]:
    """Split JOB:PORT. Return the whole text and 0 if it does not end in a valid port."""
    match = re.fullmatch(r"(.+):([1-9][0-9]{0,4})", text)
    return (match[1], int(match[2])) if match and int(match[2]) < 65536 else (text, 0)


def parse_groups(text: str) -> list[list[tuple[str, str]]]:
    """Parse a split's groups, such as web+db#0/db#1, into each member's job and replica. Return [] if they are malformed."""
    groups = []
    for group in text.split("/"):
        matches = [re.fullmatch(r"([^#]+)(?:#([^#]+))?", member) for member in group.split("+")]
        if not all(matches):
            return []
        groups.append([(match[1], match[2] or "") for match in matches if match])
    return groups if len(groups) > 1 else []


def groups_text(groups: list[list[tuple[str, str]]]) -> str:
    """Return the text that `parse_groups` parses."""
    return "/".join(
        "+".join(f"{job}#{replica}" if replica else job for job, replica in group)
        for group in groups
    )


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


class ServiceFaultSpec(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A fault to inject into a job.

    Replica, an index or an allocation ID, limits it to one replica. Caller, a job ID, limits it to that job's link to Job.
    With a Caller, Job can be the HOST:PORT of an outside dependency. For a split, Job lists the groups, as in web+db#0/db#1.
    JOB:PORT limits a network fault to the port on which the job's tasks listen. StaysDown keeps killed tasks from restarting
    for the Duration.
    """

    fault: str = always(lambda: "")
    job: str = always(lambda: "")
    amount: str = always(lambda: "")
    replica: str = always(lambda: "")
    caller: str = always(lambda: "")
    duration: Duration = always(lambda: 0)
    stays_down: bool = False

    @property
    def is_instant(self) -> bool:
        """Whether the fault ends as soon as it has started."""
        return self.fault in INSTANT_KINDS and not self.stays_down

    @property
    def injected_job(self) -> str:
        """The job whose allocations get the fault. Behind a proxy, only the caller can tell which connections are its own."""
        return self.caller or self.job

    @property
    def injected_jobs(self) -> frozenset[str]:
        """Like `injected_job`, but with all the members of a split."""
        if self.fault == SPLIT:
            return frozenset(job for group in parse_groups(self.job) for job, _ in group)
        return frozenset([self.injected_job])

    @property
    def target(self) -> str:
        """The target as commands spell it."""
        caller = f"{self.caller}/" if self.caller else ""
        return caller + self._job_text + (f"#{self.replica}" if self.replica else "")

    @property
    def _job_text(self) -> str:
        return self.job


class ServiceFault(ServiceFaultSpec, frozen=True, kw_only=True, omit_defaults=True):
    """A fault on a job. Times are Unix nanoseconds. Errors explains where it was not in effect for its whole duration.

    A request's JOB:PORT is reported as Job and Port.
    """

    id: str = always(lambda: "")
    namespace: str = always(lambda: "")
    start_time: int = always(lambda: 0)
    end_time: int = always(lambda: 0)
    ended: bool = always(lambda: False)
    allocations: tuple[str, ...] = always(lambda: ())
    effect: FaultEffect = always(FaultEffect)
    errors: tuple[str, ...] = always(lambda: ())
    port: int = 0

    @property
    def _job_text(self) -> str:
        return f"{self.job}:{self.port}" if self.port else self.job


class JobAddress(Wire, frozen=True, kw_only=True):
    """An address at which other jobs reach a job. A Port of 0 stands for all of them."""

    address: str = ""
    port: int = 0


class FaultMember(Wire, frozen=True, kw_only=True):
    """A job, or one of its replicas as in StoredFault."""

    job: str = ""
    replica: tuple[str, str] = ("", "")

    def covers(self, alloc: Allocation) -> bool:
        """Whether an allocation of the fault's namespace belongs to this member."""
        name, node_id = self.replica
        return (
            alloc.job_id == self.job and name in ("", alloc.name) and node_id in ("", alloc.node_id)
        )


class StoredFault(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A service fault in the state.

    replica: the allocation name, which replacements inherit, and for a system job the node ID. "" matches any.
    node_ids: the nodes that may have been told to inject it.
    outside: the host and port of an outside dependency. groups: the sides of a split.
    """

    status: ServiceFault = always(ServiceFault)
    replica: tuple[str, str] = always(lambda: ("", ""))
    node_ids: tuple[str, ...] = always(lambda: ())
    outside: tuple[str, int] | None = None
    groups: tuple[tuple[FaultMember, ...], ...] = ()

    @property
    def key(self) -> FaultKey:
        """The row's key."""
        return self.status.namespace, self.status.id

    def covers(self, alloc: Allocation) -> bool:
        """Whether the fault is injected into an allocation."""
        if alloc.namespace != self.status.namespace:
            return False
        if self.groups:
            return any(member.covers(alloc) for group in self.groups for member in group)
        return FaultMember(job=self.status.injected_job, replica=self.replica).covers(alloc)
