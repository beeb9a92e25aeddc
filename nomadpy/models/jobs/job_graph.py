"""The job dependency graph and dispatch queues. This is an extension to Nomad's API."""

from nomadpy.models.base import Wire
from nomadpy.models.jobs.health import JobHealth


class GraphNode(Wire, frozen=True, kw_only=True):
    """A job. `state` is absent, stopped, waiting, pending, running, complete or failed, or "" if the caller cannot read it."""

    namespace: str = ""
    job_id: str = ""
    type: str = ""
    state: str = ""
    health: JobHealth | None = None


class GraphEdge(Wire, frozen=True, kw_only=True):
    """A dependency of `job_id`, or one of its groups, on `depends_on`, or its group `on_group`.

    `condition` and `on_failure` have their defaults applied. `state` is holds, waits or failed, and `text` explains the last
    two.
    """

    namespace: str = ""
    job_id: str = ""
    group: str = ""
    on_namespace: str = ""
    depends_on: str = ""
    on_group: str = ""
    condition: str = ""
    on_failure: str = ""
    state: str = ""
    text: str = ""


class QueuePlace(Wire, frozen=True, kw_only=True):
    """A child job's position in the queue `key`. `place` is 1 for the next job, and 0 once it can run."""

    namespace: str = ""
    job_id: str = ""
    parent_id: str = ""
    key: str = ""
    place: int = 0


class JobGraph(Wire, frozen=True, kw_only=True):
    """A job graph. `left_out` counts omitted jobs, and `queue` lists the requested job's children in order."""

    nodes: tuple[GraphNode, ...] = ()
    edges: tuple[GraphEdge, ...] = ()
    left_out: int = 0
    queue: tuple[QueuePlace, ...] = ()
