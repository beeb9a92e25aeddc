"""The messages with which the leader delegates scheduling to a follower."""

import msgspec

from nomadpy.models.scheduling.evaluation import Evaluation


class PlannerCheck(msgspec.Struct, frozen=True, kw_only=True):
    """The preconditions for planning: the same version as the leader, and the log applied up to `index`."""

    build: str
    log_format: int
    index: int


class PlannerTypes(msgspec.Struct, frozen=True, kw_only=True):
    """The job types that a follower schedules."""

    types: list[str]


class PlanBatch(msgspec.Struct, frozen=True, kw_only=True):
    """A batch of evaluations. `now_ns` is the leader's clock, and `lane` is the planner's number and the planner count."""

    check: PlannerCheck
    evaluations: list[Evaluation]
    now_ns: int
    lane: tuple[int, int] | None


class PlannedBatch(msgspec.Struct, frozen=True, kw_only=True):
    """A decision for each evaluation, encoded so that the leader can decode it in a worker thread."""

    decisions: list[bytes]
