"""The faults that agents can inject into themselves, and the status of active ones."""

from __future__ import annotations

from typing import Literal, NamedTuple

from nomadpy.models.base import Wire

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


class NodeFault(Wire, frozen=True, kw_only=True):
    """An active fault. `amount` is as requested, and `duration` and `remaining` are in nanoseconds."""

    id: str = ""
    node: str = ""
    fault: str = ""
    amount: str = ""
    duration: int = 0
    remaining: int = 0


class FaultList(Wire, frozen=True, kw_only=True):
    """The active faults. `servers` maps names to HTTP addresses, so that callers can fail over if theirs is affected."""

    faults: list[NodeFault]
    servers: dict[str, str]
