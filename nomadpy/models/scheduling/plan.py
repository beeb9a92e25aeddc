"""Plans: the placements and stops that a scheduling pass proposes, and the plan applier's result."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.frameworks.framework import FrameworkTask
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation


class JobRef(msgspec.Struct, frozen=True, kw_only=True):
    """A reference to a stored job version, which is resolved when the plan is applied."""

    namespace: str
    job_id: str
    version: int


class AllocStop(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Stops or evicts an existing allocation, or marks it lost or unknown.

    `desired_status` is stop, evict or run; run with the client status unknown is for disconnected nodes. An empty
    `client_status` or `followup_eval_id` leaves that field unchanged.
    """

    alloc_id: str
    node_id: str
    desired_status: str = "stop"
    description: str = ""
    client_status: str = ""
    followup_eval_id: str = ""


class DeploymentStatusUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """A status update for an existing deployment."""

    deployment_id: str
    status: str
    description: str


class Plan(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The changes that one evaluation proposes, based on a snapshot.

    - job: the version that the placements belong to, or None if there are none.
    - placements: new allocations and in-place updates. Their own `job` is None unless it is a different version. Indexes and
      times are set when the plan is applied.
    - stops, deployment: allocations to stop, and the deployment to create or update.
    - evaluations: the completed evaluation and any blocked or follow-up ones. They are written only if the whole plan commits.
    - tasks: a framework's tasks, one per placement. Each placement then has its own job, and `job` is None.
    """

    eval_id: str
    eval_token: str = ""
    priority: int = 50
    snapshot_index: int = 0
    all_at_once: bool = False
    job: JobRef | None = None
    placements: list[Allocation] = []
    stops: list[AllocStop] = []
    deployment: Deployment | None = None
    deployment_updates: list[DeploymentStatusUpdate] = []
    evaluations: list[Evaluation] = []
    tasks: list[FrameworkTask] = []


class PlanOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The plan applier's result. `complete` means that the whole plan committed, including its evaluations.

    Otherwise, everything except `rejected_nodes` committed, and the worker retries on a snapshot of at least `refresh_index`.
    """

    complete: bool
    index: int
    refresh_index: int = 0
    rejected_nodes: list[str] = []
