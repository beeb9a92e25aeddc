"""Ingress requests and their figures: RPC messages and API responses."""

from collections.abc import Iterable

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.calls.base import Call
from nomadpy.models.network.request_summary import Counts, Summary
from nomadpy.models.usage import UnreachableNode

FINE_STEP_S = 5
RETENTION_S = 24 * 3600
RESOLUTIONS = ((20 * 60, FINE_STEP_S), (2 * 3600, 60), (RETENTION_S, 600))
"""Up to each age in seconds, the length of the intervals that nodes keep."""
MAX_LISTED = 1000
MAX_PATH = 512
STUCK_S = 10
"""How long a request waits for its response before it counts as stuck."""
CLIENT_CLOSED = 499
"""The status of a request whose client left before the response, as in nginx."""


def resolution_s(age_s: int) -> int:
    """Return the length of the intervals that nodes have for requests of this age."""
    return next((step_s for max_s, step_s in RESOLUTIONS if age_s <= max_s), RESOLUTIONS[-1][1])


class LoggedRequest(Wire, frozen=True, kw_only=True):
    """A request. Time is when it ended, in Unix nanoseconds. Path is printable ASCII, and has no query string.

    LatencyMS is the time until the response started, and DurationMS until it ended. AllocID is "" if no instance was chosen.
    """

    time: int
    namespace: str
    service: str
    client: str = ""
    method: str = "GET"
    host: str = ""
    path: str = "/"
    status: int = 200
    latency_ms: int = msgspec.field(default=0, name="LatencyMS")
    duration_ms: int = msgspec.field(default=0, name="DurationMS")
    response_bytes: int = 0
    alloc_id: str = ""
    node_id: str = ""

    @property
    def failed(self) -> bool:
        """Whether the response was a server error."""
        return 500 <= self.status < 600


class StuckRequests(Wire, frozen=True, kw_only=True):
    """The requests for a group of paths that have been waiting for a response for 10 seconds or more."""

    method: str
    path: str
    requests: int
    longest_seconds: int


class OpenConnections(Wire, frozen=True, kw_only=True):
    """A job's outgoing TCP connections to one peer, which is a name or an address, with a port."""

    job_id: str
    peer: str
    count: int


def merge_stuck(rows: Iterable[StuckRequests]) -> list[StuckRequests]:
    """Return one row for each method and path, with the most requests first."""
    merged: dict[tuple[str, str], StuckRequests] = {}
    for row in rows:
        earlier = merged.get((row.method, row.path))
        merged[row.method, row.path] = (
            msgspec.structs.replace(
                row,
                requests=earlier.requests + row.requests,
                longest_seconds=max(earlier.longest_seconds, row.longest_seconds),
            )
            if earlier
            else row
        )
    return sorted(merged.values(), key=lambda row: (-row.requests, row.path, row.method))


# -- RPC ------------------------------------------------------------------------------------------


class NodeFiguresRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.RequestFigures: a query that a server has authorized. A `step_s` of 0 omits the history."""

    node_id: str = ""
    namespace: str
    services: tuple[str, ...]
    since_s: int
    until_s: int | None = None
    step_s: int = 0


class NodeFigures(Call, frozen=True, kw_only=True, omit_defaults=True):
    """history: the total of all services, by each step's start. Requests before `complete_since_s` may be missing."""

    services: dict[str, Summary] = msgspec.field(default_factory=dict)
    history: dict[int, Counts] = msgspec.field(default_factory=dict)
    complete_since_s: int = 0
    stuck: dict[str, list[StuckRequests]] = msgspec.field(default_factory=dict)
    """By service, if the period includes the present."""


class NodeSearchRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.SearchRequests: the newest matches after `after_ns`, up to and including `until_ns`.

    statuses: such as 404 or 5xx. path: a prefix of the path or of its group.
    """

    node_id: str = ""
    namespace: str
    services: tuple[str, ...]
    after_ns: int
    until_ns: int
    limit: int
    statuses: tuple[str, ...] = ()
    path: str = ""
    min_latency_ms: int = 0


class NodeMatches(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Matches before `complete_since_ns` may be missing. now_ns: the node's clock when the search began."""

    requests: tuple[LoggedRequest, ...] = ()
    complete_since_ns: int = 0
    now_ns: int = 0


class InstanceRequests(Call, frozen=True, kw_only=True, omit_defaults=True):
    """One node's traffic to an allocation.

    unfinished: the requests at its instances that the node has removed. is_routed: the node still sends it new ones.
    """

    unfinished: int = 0
    is_routed: bool = False


class NodeInProgressRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.RequestsInProgress."""

    node_id: str = ""
    alloc_ids: tuple[str, ...]


class NodeInProgress(Call, frozen=True, kw_only=True, omit_defaults=True):
    """allocs: by ID, without those that are idle and no longer routed."""

    allocs: dict[str, InstanceRequests] = msgspec.field(default_factory=dict)


class NodeConnectionsRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Client.OpenConnections: a query that a server has authorized."""

    node_id: str = ""
    namespace: str
    job_ids: tuple[str, ...]


class NodeConnections(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The most frequent peers of each task."""

    connections: tuple[OpenConnections, ...] = ()


class InProgressRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Requests.InProgress, from the node that runs the allocation. node_ids: the nodes to query, or None for all."""

    node_id: str
    secret_id: str
    alloc_id: str
    node_ids: tuple[str, ...] | None = None


class InProgress(Call, frozen=True, kw_only=True, omit_defaults=True):
    """nodes: by ID, as in NodeInProgress. unreachable: the IDs of the nodes that did not respond."""

    nodes: dict[str, InstanceRequests] = msgspec.field(default_factory=dict)
    unreachable: tuple[str, ...] = ()


# -- API ------------------------------------------------------------------------------------------


class Figures(Wire, frozen=True, kw_only=True):
    """Errors are 5xx responses, and Broken counts the 4xx responses of pages that used to work.

    Latency is the time until a response starts, and Slow counts those of 2 seconds or more.
    """

    requests: int = 0
    errors: int = 0
    broken: int = 0
    slow: int = 0
    p50_ms: int = msgspec.field(default=0, name="P50MS")
    p95_ms: int = msgspec.field(default=0, name="P95MS")
    p99_ms: int = msgspec.field(default=0, name="P99MS")
    max_ms: int = msgspec.field(default=0, name="MaxMS")


class IntervalRequests(Figures, frozen=True, kw_only=True):
    """The requests of the interval that begins at Timestamp, in Unix seconds. The last one may be longer than a step."""

    timestamp: int
    seconds: int = FINE_STEP_S


class PathRequests(Figures, frozen=True, kw_only=True):
    """The requests for a group of paths, such as /notes/:id. Example is one that returned a 2xx status, or ""."""

    method: str = "GET"
    host: str = ""
    path: str
    example: str = ""


class ClientRequests(Wire, frozen=True, kw_only=True):
    """One client's requests. FailedPaths counts the distinct path groups that failed for it, up to 10."""

    key: str
    requests: int
    errors: int
    failed_paths: int


class ServiceRequests(Figures, frozen=True, kw_only=True):
    """A routed service's requests. If Sampled is set, its paths, clients and latencies are estimates.

    Stuck counts the requests that are still waiting, if the period includes the present.
    """

    service: str
    jobs: list[str] = msgspec.field(default_factory=list)
    urls: list[str] = msgspec.field(default_factory=list, name="URLs")
    sampled: bool = False
    stuck: int = 0
    longest_stuck_seconds: int = 0
    stuck_paths: list[StuckRequests] = msgspec.field(default_factory=list)
    failing_paths: list[PathRequests] = msgspec.field(default_factory=list)
    slowest_paths: list[PathRequests] = msgspec.field(default_factory=list)
    busiest_paths: list[PathRequests] = msgspec.field(default_factory=list)
    failing_clients: list[ClientRequests] = msgspec.field(default_factory=list)


class ReleaseMark(Wire, frozen=True, kw_only=True):
    """A stack's release, or a version of a job that is in no stack. Times are in Unix nanoseconds.

    UndoneTime is when a failed release was reverted or replaced, or 0.
    """

    stack: str = ""
    job_id: str = ""
    number: int
    time: int
    undone_time: int = 0

    @property
    def label(self) -> str:
        """Such as "release 4"."""
        return f"release {self.number}" if self.stack else f"job version {self.number}"


class RequestFigures(Wire, frozen=True, kw_only=True):
    """The requests from Since to Until, in Unix seconds. Those before CompleteSince may be missing.

    PathsHidden is set if paths and clients were left out, because the caller lacks read-logs. Connections is empty unless requests are stuck.
    """

    since: int = 0
    until: int = 0
    complete_since: int = 0
    total: Figures = Figures()
    services: list[ServiceRequests] = msgspec.field(default_factory=list)
    step_seconds: int = 0
    history: list[IntervalRequests] = msgspec.field(default_factory=list)
    releases: list[ReleaseMark] = msgspec.field(default_factory=list)
    sampled: bool = False
    paths_hidden: bool = False
    connections: list[OpenConnections] = msgspec.field(default_factory=list)
    unreachable: list[UnreachableNode] = msgspec.field(default_factory=list)


class RequestList(Wire, frozen=True, kw_only=True):
    """The newest matching requests to the routed Services, oldest first. Pass Cursor as `after` to get those that follow.

    CompleteSince is 0, or the time in Unix nanoseconds before which matches may have been left out.
    """

    services: list[str]
    requests: list[LoggedRequest]
    cursor: str
    complete_since: int
    unreachable: list[UnreachableNode]
