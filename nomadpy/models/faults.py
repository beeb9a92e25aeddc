"""The faults that nodes carry out on themselves, and how running ones are shown."""

from __future__ import annotations

from typing import Literal, NamedTuple

from nomadpy.models.base import Wire

LONGEST_S = 300.0
KILL_TASK = "kill-task"

Family = Literal["process", "task", "network", "disk", "clock", "memory", "cpu"]


class Kind(NamedTuple):
    """family: a node carries out one fault of each at a time. example: of an amount; "" when the fault takes none."""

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


class NodeFault(Wire, frozen=True, kw_only=True):
    """A fault of a node. amount: as it was asked for. duration, remaining: nanoseconds."""

    id: str = ""
    node: str = ""
    fault: str = ""
    amount: str = ""
    duration: int = 0
    remaining: int = 0


class FaultList(Wire, frozen=True, kw_only=True):
    """The running faults. servers: the HTTP address of each server by name, for when a fault strikes the one that is asked."""

    faults: list[NodeFault]
    servers: dict[str, str]
