"""Requests for logs, profiles, events and injected faults."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.faults import NodeFault


class LogExport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Requests an agent's log file. The agent is selected as in Inspect, and `plain` disables framing."""

    node_id: str = ""
    server_id: str = ""
    plain: bool = False
    token: str = ""


class Inspect(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Requests debug information from a client (`node_id`) or a server (`server_id`). `profile` is the pprof name."""

    node_id: str = ""
    server_id: str = ""
    profile: str = ""
    token: str = ""


class FaultStart(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Injects a temporary fault into a client (`node_id`) or a server (`server_id`).

    `fault` is one of faults.KINDS, and `amount` is its size, such as 200ms. `job` and `namespace` select a task. `duration` is
    in nanoseconds.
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
    """Stops an active fault early."""

    id: str = ""
    token: str = ""


class FaultReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A fault process's report that its fault is active or has been undone."""

    fault: NodeFault = NodeFault()
    ended: bool = False


class FaultReportReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The reply to a fault report. `stop` means that an operator asked to stop the fault."""

    stop: bool = False


class NodeFaultNotice(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Announces a fault that a node is about to inject, with the token of whoever requested it."""

    fault: NodeFault = NodeFault()
    token: str = ""


class NodeFaultPolicy(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Whether the cluster allows node faults, and whether any of its volumes fails over automatically."""

    is_enabled: bool = False
    has_failover: bool = False


class MonitorRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Follows the log of a client (`node_id`) or a server (`server_id`: an ID, a name or "leader")."""

    node_id: str = ""
    server_id: str = ""
    level: str = "INFO"
    as_json: bool = False
    with_caller: bool = False
    plain: bool = False
    token: str = ""


class EventsRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Subscribes to events. `topics` maps topics to keys, and `*` matches all of either.

    `index` is the first index wanted, or 0 for the oldest event. With `whole`, the request fails if any event since then is
    missing.
    """

    topics: dict[str, list[str]]
    index: int = 0
    whole: bool = False
    options: QueryOptions = QueryOptions()
