"""The result of reconciling a service or batch job."""

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop, DeploymentStatusUpdate
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates


class Placement(msgspec.Struct, frozen=True, gc=False):
    """A slot to fill.

    previous: the allocation being replaced. replaces: `previous` keeps running until this placement finds a node,
    and is stopped in the same plan (a destructive update). rescheduled: `previous` failed, and this counts as an
    attempt. canary: runs the new version alongside the old one. downgrade: runs the last promoted version, because
    the group is waiting on its canaries. former: runs the same version as `previous`, because the current version
    is waiting on its dependencies.
    """

    name: str
    group: TaskGroup
    previous: Allocation | None = None
    replaces: bool = False
    rescheduled: bool = False
    canary: bool = False
    downgrade: bool = False
    former: bool = False


class Reconciled(msgspec.Struct):
    """The changes needed to bring the actual state to the desired state. has_standby: see `canaries.standing_by`."""

    stops: list[AllocStop] = []
    in_place: list[Allocation] = []
    destructive: list[Placement] = []
    placements: list[Placement] = []
    follow_ups: list[Evaluation] = []
    updates: dict[str, DesiredUpdates] = {}
    deployment: Deployment | None = None
    new_deployment: bool = False
    deployment_updates: list[DeploymentStatusUpdate] = []
    has_standby: bool = False
