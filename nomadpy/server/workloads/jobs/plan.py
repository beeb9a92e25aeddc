"""Job.Plan: a dry run of job registration."""

from typing import Any

import msgspec

from nomadpy.jobspec.data_mounts import detach_warnings
from nomadpy.jobspec.diff import annotate
from nomadpy.jobspec.schedules.periodic import is_launched, launch_after
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import Job
from nomadpy.models.replies import JobPlanResponse
from nomadpy.models.scheduling.plan_annotations import PlanAnnotations
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.scheduler.decision import ResizeReport
from nomadpy.scheduler.placement.outside_load import warnings_of
from nomadpy.scheduler.schedule import schedule
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import admit
from nomadpy.server.workloads.job_admission.findings import job_findings
from nomadpy.server.workloads.job_admission.kept_extensions import with_kept_extensions
from nomadpy.server.workloads.job_admission.preserved_fields import (
    with_preserved_fields,
)
from nomadpy.server.workloads.scheduling.trial_state import with_job
from nomadpy.state.engine.snapshot import Snapshot


class JobPlan:
    """The Job.Plan handler. It runs on the leader, against a copy of the state that includes the
    job.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._core = services.core
        self._long_work = services.long_work
        self._enforcement = services.enforcement
        services.router.register(jobs.PLAN, self.plan)

    async def plan(self, context: CallContext, request: JobWrite) -> Answer:
        """Admit, diff and schedule the job against a private copy of the state."""
        snapshot = self._core.snapshot()
        job, notes = await self._long_work.do(lambda: self._admitted(context, request, snapshot))
        notes += await self._enforcement.check(
            snapshot, job, context.principal, override=request.policy_override
        )
        return await self._long_work.do(
            lambda: self._planned(job, notes, snapshot, context, diff=request.diff)
        )

    def _admitted(
        self, context: CallContext, request: JobWrite, snapshot: Snapshot
    ) -> tuple[Job, list[str]]:
        core = self._core
        request = with_kept_extensions(request, snapshot)
        admitted = admit(
            request.job,
            core.settings,
            snapshot,
            namespace=request.options.namespace,
            rights=context.principal.rights,
            rules=core.extensions.admission_rules,
        )
        counted = with_preserved_fields(admitted.job, request, snapshot)
        findings = job_findings(self._services, request, snapshot, context.principal.rights)
        return counted.job, [*admitted.notes, *findings, *counted.lost, *counted.kept]

    def _planned(
        self, job: Job, notes: list[str], snapshot: Snapshot, context: CallContext, *, diff: bool
    ) -> Answer:
        core = self._core
        present = snapshot.job(job.namespace, job.id)
        now_ns = core.clock.now_ns()
        fields: dict[str, Any] = {}
        resizes = ResizeReport()
        if new_evaluations.is_schedulable(job):
            evaluation = msgspec.structs.replace(
                new_evaluations.for_job(job, "job-register", entropy=core.entropy, now_ns=now_ns),
                annotate_plan=True,
            )
            decision = schedule(
                evaluation,
                with_job(snapshot, job, now_ns=now_ns),
                now_ns=now_ns,
                entropy=core.entropy,
                dry_run=True,
            )
            resizes = decision.resizes
            fields["annotations"] = _visible_annotations(decision.annotations, context)
            fields["failed_tg_allocs"] = decision.failed_tg_allocs or None
            fields["created_evals"] = decision.created or None
            fields["waits_for"] = decision.waits or None
            notes = [*notes, *warnings_of(decision.plan.placements if decision.plan else ())]
            finished = decision.evaluations[0]
            fields["will_fail"] = finished.status_description if finished.status == "failed" else ""
        next_ns = launch_after(job, now_ns) if is_launched(job) else None
        if next_ns is not None:
            fields["next_periodic_launch"] = from_ns(next_ns)
        if diff:
            changes = SecretsView(context.principal.rights).diff(present, job)
            fields["diff"] = annotate(changes, fields.get("annotations"), resizes.groups)
        # The job's index, or 0 for a new job. An enforced registration must pass this value.
        index = present.job_modify_index if present is not None else 0
        return written(
            JobPlanResponse(
                job_modify_index=index,
                warnings=format_warnings(
                    [*notes, *resizes.warnings, *detach_warnings(present, job)]
                ),
                index=index,
                **fields,
            ),
            index,
        )


def _visible_annotations(
    annotations: PlanAnnotations | None, context: CallContext
) -> PlanAnnotations | None:
    """Omit preempted allocations that the caller cannot read, but keep their count."""
    permissions = context.principal.rights
    if annotations is None or permissions.management:
        return annotations
    seen = [
        alloc
        for alloc in annotations.preempted_allocs or ()
        if permissions.allows("namespace:read-job", alloc.namespace)
    ]
    return msgspec.structs.replace(annotations, preempted_allocs=seen or None)
