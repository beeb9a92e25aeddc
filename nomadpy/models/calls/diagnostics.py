"""Requests for logs, profiles, events and injected faults."""

from __future__ import annotations

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.faults import NodeFault


class LogExport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The log file of one process, named as in Inspect. plain: raw instead of framed."""

    node_id: str = ""
    server_id: str = ""
    plain: bool = False
    token: str = ""


class Inspect(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Look into one process: that of a client agent by node_id, of a server by server_id. profile: its name in pprof."""

    node_id: str = ""
    server_id: str = ""
    profile: str = ""
    token: str = ""


class FaultStart(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Have a node break itself for a time: a client agent by node_id, a server by server_id.

    fault: one of faults.KINDS. amount: how strong, such as 200ms. job, namespace: whose task. duration: nanoseconds.
    """

    node_id: str = ""
    server_id: str = ""
    fault: str = ""
    job: str = ""
    namespace: str = ""
    duration: int = 0
    token: str = ""
    amount: str = ""


class FaultStop(Call, frozen=True, kw_only=True, omit_defaults=True):
    """End a running fault before its time is up."""

    id: str = ""
    token: str = ""


class FaultReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The process of a fault says that it runs, or that it is undone."""

    fault: NodeFault = NodeFault()
    ended: bool = False


class FaultReportReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """stop: somebody has asked to end the fault."""

    stop: bool = False


class MonitorRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Follow the log of one node: that of a client agent by node_id, of a server by server_id (its id, name, or leader)."""

    node_id: str = ""
    server_id: str = ""
    level: str = "INFO"
    as_json: bool = False
    with_caller: bool = False
    plain: bool = False
    token: str = ""


class EventsRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """topics: from a topic, or * for all, to keys, * for all. index: the first that is wanted; 0 begins with the oldest event.

    whole: refuse unless nothing is missing from that index on.
    """

    topics: dict[str, list[str]]
    index: int = 0
    whole: bool = False
    options: QueryOptions = QueryOptions()
