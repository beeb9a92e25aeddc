"""Explanations of placements and of failed placements, an extension of Nomad's API."""

from nomadpy.models.base import Wire
from nomadpy.models.jobs.dependency_wait import Wait


class Obstacle(Wire, frozen=True, kw_only=True):
    """A reason that a group cannot run on a node. `kind` is machine-readable, and `text` is a sentence."""

    kind: str = ""
    asked: str = ""
    has: str = ""
    text: str = ""


class NodeVerdict(Wire, frozen=True, kw_only=True):
    """One node's fit for one group. `obstacles` is empty if the group fits, and `scores` is then set.

    `overloads` names the resource, if any, that it fits in only by reservations, because of outside load.
    """

    node_id: str = ""
    node_name: str = ""
    datacenter: str = ""
    node_pool: str = ""
    fits: bool = False
    obstacles: list[Obstacle] | None = None
    score: float = 0.0
    scores: dict[str, float] | None = None
    overloads: str = ""


class ResourceLoad(Wire, frozen=True, kw_only=True):
    """A node's cpu in MHz, or its memory or disk in MiB: what it offers, what allocations reserve, its outside load, and their use above that."""

    resource: str = ""
    capacity: int = 0
    reserved: int = 0
    outside: int = 0
    overuse: int = 0


class NodeLoads(Wire, frozen=True, kw_only=True):
    """The load of a ready node."""

    node_id: str = ""
    node_name: str = ""
    resources: list[ResourceLoad] | None = None


class PlacedAlloc(Wire, frozen=True, kw_only=True):
    """A running allocation, with its node's score at placement and that of the runner-up.

    `warning` is set if it was placed despite outside load.
    """

    alloc_id: str = ""
    name: str = ""
    node_id: str = ""
    node_name: str = ""
    client_status: str = ""
    score: float = 0.0
    scores: dict[str, float] | None = None
    runner_up: str = ""
    runner_up_score: float = 0.0
    warning: str = ""


class GroupExplanation(Wire, frozen=True, kw_only=True):
    """The explanation for one group. `suggestions` lists the most promising fixes first, and `nearest` is the closest match.

    `tally` counts the nodes excluded by each kind of obstacle. `nodes` is sorted by closeness, and `left_out` counts those
    omitted.
    """

    name: str = ""
    wanted: int = 0
    placed: int = 0
    missing: int = 0
    fitting_nodes: int = 0
    total_nodes: int = 0
    summary: str = ""
    suggestions: list[str] | None = None
    tally: dict[str, int] | None = None
    nearest: NodeVerdict | None = None
    nodes: list[NodeVerdict] | None = None
    left_out: int = 0
    allocs: list[PlacedAlloc] | None = None


class JobExplanation(Wire, frozen=True, kw_only=True):
    """The explanation for a job. `eval_*` describe the requested evaluation, if any, and `waiting` is the blocked one.

    `waits_for` lists unmet dependencies, and `failure` says why some can never be met. `loads` covers the nodes that
    run the job, and then the closest matches.
    """

    job_id: str = ""
    namespace: str = ""
    job_type: str = ""
    job_version: int = 0
    stopped: bool = False
    eval_id: str = ""
    eval_status: str = ""
    eval_triggered_by: str = ""
    waiting_eval: str = ""
    groups: list[GroupExplanation] | None = None
    waits_for: list[Wait] | None = None
    failure: str = ""
    loads: list[NodeLoads] | None = None
