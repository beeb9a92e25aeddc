"""The result of reconciling a service or batch job."""

from __future__ import annotations

import msgspec

from nomadpy.models.allocation import Allocation
from nomadpy.models.annotations import DesiredUpdates
from nomadpy.models.deployment import Deployment
from nomadpy.models.evaluation import Evaluation
from nomadpy.models.job import TaskGroup
from nomadpy.models.plan import AllocStop, DeploymentStatusUpdate


class Placement(msgspec.Struct, frozen=True, gc=False):
    """A place to fill. previous: the allocation that the new one follows.

    replaces: `previous` runs on until this placement is found a node, and is stopped with it (a destructive update).
    rescheduled: `previous` failed, and the attempt counts. canary: of the new version, beside the old one.
    downgrade: of the version that was last promoted, since the group waits for its canaries.
    former: of the version of `previous`, since the present one waits for what it depends on.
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
    """What the difference between wanted and present comes to."""

    stops: list[AllocStop] = []
    in_place: list[Allocation] = []
    destructive: list[Placement] = []
    placements: list[Placement] = []
    follow_ups: list[Evaluation] = []
    updates: dict[str, DesiredUpdates] = {}
    deployment: Deployment | None = None
    new_deployment: bool = False
    deployment_updates: list[DeploymentStatusUpdate] = []
