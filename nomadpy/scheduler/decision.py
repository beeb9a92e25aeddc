"""The result of a scheduling pass, and the evaluations that record it."""

from collections.abc import Sequence

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import AllocationMetric
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.dependency_wait import Wait, sentence
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan
from nomadpy.models.scheduling.plan_annotations import PlanAnnotations
from nomadpy.runtime.entropy import Entropy

BLOCKED_PLACEMENTS = "created to place remaining allocations"
BLOCKED_ATTEMPTS = "created due to placement conflicts"
DELAYED_RESCHEDULING = "created for delayed rescheduling"
DISCONNECT_TIMEOUT = "created for delayed disconnect timeout"


class ResizeReport(msgspec.Struct, frozen=True):
    """groups: those with an allocation that is resized in place. warnings: for the plan, such as why others are not."""

    groups: frozenset[str] = frozenset()
    warnings: tuple[str, ...] = ()


class Decision(msgspec.Struct):
    """The result of one evaluation.

    plan: None if no allocation or deployment changes, in which case the worker writes `evaluations` itself;
    otherwise they are part of the plan. evaluations: the finished evaluation and any that it created. queued: per
    group, the number of allocations that are unplaced or on hold. waits: what they are waiting for.
    """

    plan: Plan | None
    evaluations: list[Evaluation]
    annotations: PlanAnnotations
    failed_tg_allocs: dict[str, AllocationMetric]
    queued: dict[str, int]
    waits: list[Wait] = []
    resizes: ResizeReport = ResizeReport()

    @property
    def created(self) -> list[Evaluation]:
        """The blocked and follow-up evaluations that the pass created."""
        return self.evaluations[1:]


class ClassEligibility(msgspec.Struct, frozen=True):
    """Which computed node classes could run the unplaced allocations.

    If `escaped` is set, the class alone is not enough to tell.
    """

    classes: dict[str, bool]
    escaped: bool


def blocked(
    evaluation: Evaluation,
    eligibility: ClassEligibility,
    failed: dict[str, AllocationMetric],
    *,
    quota: str = "",
    waits: Sequence[Wait] = (),
    snapshot_index: int,
    now_ns: int,
    entropy: Entropy,
) -> Evaluation:
    """Return a new blocked evaluation for the allocations that `evaluation` could not place.

    It waits for capacity, and also for `quota` and `waits` if given.
    """
    return Evaluation(
        id=entropy.uuid(),
        priority=evaluation.priority,
        type=evaluation.type,
        triggered_by="queued-allocs",
        namespace=evaluation.namespace,
        job_id=evaluation.job_id,
        job_modify_index=evaluation.job_modify_index,
        status="blocked",
        status_description=sentence(waits) or BLOCKED_PLACEMENTS,
        previous_eval=evaluation.id,
        failed_tg_allocs=failed or None,
        class_eligibility=None if eligibility.escaped else eligibility.classes or None,
        escaped_computed_class=eligibility.escaped,
        quota_limit_reached=quota,
        waits_for=list(waits) or None,
        snapshot_index=snapshot_index,
        create_time=now_ns,
        modify_time=now_ns,
    )


def reblocked(
    evaluation: Evaluation,
    eligibility: ClassEligibility,
    failed: dict[str, AllocationMetric],
    *,
    quota: str = "",
    waits: Sequence[Wait] = (),
    snapshot_index: int,
    now_ns: int,
) -> Evaluation:
    """Return an evaluation that was unblocked and must block again."""
    return msgspec.structs.replace(
        evaluation,
        status="blocked",
        status_description=sentence(waits) or BLOCKED_PLACEMENTS,
        failed_tg_allocs=failed or None,
        class_eligibility=None if eligibility.escaped else eligibility.classes or None,
        escaped_computed_class=eligibility.escaped,
        quota_limit_reached=quota,
        waits_for=list(waits) or None,
        snapshot_index=snapshot_index,
        modify_time=now_ns,
    )


def follow_up(
    evaluation: Evaluation,
    *,
    trigger: str,
    description: str,
    wait_until: str,
    job_modify_index: int,
    snapshot_index: int,
    now_ns: int,
    entropy: Entropy,
) -> Evaluation:
    """Return a pending evaluation of the same job, due at `wait_until` (RFC 3339; the zero time means immediately)."""
    return Evaluation(
        id=entropy.uuid(),
        priority=evaluation.priority,
        type=evaluation.type,
        triggered_by=trigger,
        namespace=evaluation.namespace,
        job_id=evaluation.job_id,
        job_modify_index=job_modify_index,
        status="pending",
        status_description=description,
        wait_until=wait_until or ZERO_TIME,
        previous_eval=evaluation.id,
        snapshot_index=snapshot_index,
        create_time=now_ns,
        modify_time=now_ns,
    )


def failed(
    evaluation: Evaluation,
    description: str,
    *,
    snapshot_index: int,
    now_ns: int,
    entropy: Entropy,
    follow_up_wait_ns: int = 0,
) -> list[Evaluation]:
    """Return the evaluation marked as failed with `description`, and the evaluation that retries it.

    With follow_up_wait_ns, the evaluation itself failed, and the retry is pending until that delay passes
    (`failed-follow-up`). Otherwise, its plans were repeatedly rejected, and the retry is blocked
    (`max-plan-attempts`) with no class eligibility, so that any capacity change unblocks it.
    """
    if follow_up_wait_ns:
        retry = msgspec.structs.replace(
            follow_up(
                evaluation,
                trigger="failed-follow-up",
                description="",
                wait_until=gotime.from_ns(now_ns + follow_up_wait_ns),
                job_modify_index=evaluation.job_modify_index,
                snapshot_index=snapshot_index,
                now_ns=now_ns,
                entropy=entropy,
            ),
            wait=follow_up_wait_ns,
        )
        link = {"next_eval": retry.id}
    else:
        retry = msgspec.structs.replace(
            blocked(
                evaluation,
                ClassEligibility({}, escaped=True),
                {},
                snapshot_index=snapshot_index,
                now_ns=now_ns,
                entropy=entropy,
            ),
            triggered_by="max-plan-attempts",
            status_description=BLOCKED_ATTEMPTS,
        )
        link = {"blocked_eval": retry.id}
    finished = msgspec.structs.replace(
        evaluation,
        status="failed",
        status_description=description,
        modify_time=now_ns,
        **link,
    )
    return [finished, retry]
