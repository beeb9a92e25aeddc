"""Recommendation.*: list, submit, apply and dismiss task resource recommendations."""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.recommendations import (
    RECOMMENDATIONS,
    RecommendationDelete,
    RecommendationUpsert,
)
from nomadpy.fsm import commands
from nomadpy.jobspec.parsing.decode import decode_body
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.models.autoscaling.recommendation import (
    FIELDS,
    MEASURED,
    Recommendation,
    RecommendationApplyResponse,
    RecommendationsApply,
    RecommendationWrite,
    SingleRecommendationApplyError,
    SingleRecommendationApplyResult,
)
from nomadpy.models.calls import JobWrite, Read
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.rpc.authorization import Needs, granted, namespace_of, of_registered_job, require
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import recommendations
from nomadpy.runtime.errors import IndefiniteError, InvalidRequestError, NomadError, NotFoundError
from nomadpy.scheduler.scaling.sizing import LEAST, MOST
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.job_admission.admission import admit, check_registration_enabled
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import prefixed
from nomadpy.state.schema import JobKey

MAX_IDS = 200
MAX_BYTES = 16 << 10
MAX_CONTAINERS = 64
"""The maximum number of lists and objects in a recommendation, which also bounds nesting depth."""


class Recommendations:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._enforcement = services.enforcement
        services.router.register(recommendations.LIST, self.list_)
        services.router.register(recommendations.GET, self.get)
        services.router.register(recommendations.UPSERT, self.upsert)
        services.router.register(recommendations.APPLY, self.apply)

    async def list_(self, context: CallContext, request: Read) -> Answer:
        """List recommendations by ID. Flags: job, group, task."""
        job, group, task = (request.flags.get(name, "") for name in ("job", "group", "task"))
        if (task and not group) or (group and not job):
            raise InvalidRequestError(
                "filtering by task requires a group, and filtering by group requires a job"
            )
        visible = visible_to(context, request.options)

        def matches(row: Recommendation) -> bool:
            return job in ("", row.job_id) and group in ("", row.group) and task in ("", row.task)

        def read(snapshot: Snapshot) -> Listing[Recommendation]:
            rows = visible.filter(prefixed(snapshot.rows(RECOMMENDATIONS), request.options.prefix))
            return Listing(
                rows.where(matches), request.options, token=lambda row: row.id, row=encode
            )

        return await self._queries.page(
            context, recommendations.LIST, request, (RECOMMENDATIONS.name,), read
        )

    async def get(self, context: CallContext, request: Read) -> Answer:
        """Read a recommendation by its full ID."""

        def read(snapshot: Snapshot) -> Found:
            try:
                row = _find(snapshot, request.id, context, recommendations.GET.needs, request)
            except NotFoundError as error:
                return Found(
                    index=snapshot.table_index(RECOMMENDATIONS.name), missing=error.message
                )
            return Found(index=row.modify_index, value=row)

        return await self._queries.answer(request.options, [("table", RECOMMENDATIONS.name)], read)

    async def upsert(self, context: CallContext, request: RecommendationWrite) -> Answer:
        """Create or replace the recommendation for one resource of a task."""
        core, needs = self._core, recommendations.UPSERT.needs
        desired = replace(
            request.recommendation, namespace=namespace_of(request), region=core.settings.region
        )
        _check(desired)
        if (
            desired.id
            and _find(core.snapshot(), desired.id, context, needs, request).target != desired.target
        ):
            raise InvalidRequestError(
                f'recommendation "{desired.id}" is for another task or resource; omit the ID'
            )
        meta = {key: value for key, value in (desired.meta or {}).items() if key != MEASURED}
        desired = replace(desired, id=core.entropy.uuid(), meta=meta)
        applied = await core.propose(
            RecommendationUpsert(recommendation=desired),
            request_id=request.options.request_id,
        )
        stored = core.snapshot().rows(RECOMMENDATIONS).get(applied.value)
        return written(stored or replace(desired, id=applied.value), applied.index)

    async def apply(self, context: CallContext, request: RecommendationsApply) -> Answer:
        """Dismiss some and apply others. Each job gets one new version, or one error."""
        by_job = self._by_job(context, request)
        if request.body.dismiss:
            await self._core.propose(RecommendationDelete(ids=request.body.dismiss))
        updated, errors = [], []
        for (namespace, job_id), ids in by_job.items():
            try:
                updated.append(await self._resize(context, request, ids))
            except IndefiniteError:
                raise
            except NomadError as error:
                errors.append(
                    SingleRecommendationApplyError(
                        namespace=namespace, job_id=job_id, recommendations=ids, error=error.message
                    )
                )
        return written(
            RecommendationApplyResponse(updated_jobs=updated, errors=errors),
            self._core.snapshot().index,
        )

    def _by_job(
        self, context: CallContext, request: RecommendationsApply
    ) -> dict[JobKey, list[str]]:
        """Check every ID of the request before anything is written; return those to apply."""
        apply, dismiss = request.body.apply or [], request.body.dismiss or []
        if not 0 < len(apply) + len(dismiss) <= MAX_IDS:
            raise InvalidRequestError(
                f"Apply and Dismiss must list a total of 1 to {MAX_IDS} recommendations"
            )
        if conflicting := set(apply) & set(dismiss):
            raise InvalidRequestError(
                f'recommendation "{min(conflicting)[:80]}" cannot be both applied and dismissed'
            )
        snapshot = self._core.snapshot()
        for row_id in dismiss:
            _find(snapshot, row_id, context, recommendations.UPSERT.needs, request)
        by_job: dict[JobKey, list[str]] = {}
        for row_id in dict.fromkeys(apply):
            row = _find(snapshot, row_id, context, recommendations.APPLY.needs, request)
            by_job.setdefault((row.namespace, row.job_id), []).append(row_id)
        return by_job

    async def _resize(
        self, context: CallContext, request: RecommendationsApply, ids: list[str]
    ) -> SingleRecommendationApplyResult:
        """Register one job with the recommended resources; that removes the recommendations."""
        core, snapshot = self._core, self._core.snapshot()
        rows = [
            _find(snapshot, row_id, context, recommendations.APPLY.needs, request) for row_id in ids
        ]
        present = snapshot.job(rows[0].namespace, rows[0].job_id)
        assert present is not None, "recommendations are removed with their job"
        job = _resized(present, rows)
        warnings = await self._admit(context, snapshot, job, override=request.body.policy_override)
        evaluation = None
        if new_evaluations.is_schedulable(job):
            evaluation = new_evaluations.for_job(
                job, "job-register", entropy=core.entropy, now_ns=core.clock.now_ns()
            )
        applied = await core.propose(
            commands.JobRegister(
                job=job, evaluation=evaluation, enforce_index=present.job_modify_index
            )
        )
        return SingleRecommendationApplyResult(
            namespace=job.namespace,
            job_id=job.id,
            job_modify_index=applied.value["job_modify_index"],
            eval_id=evaluation.id if evaluation else "",
            eval_create_index=applied.index if evaluation else 0,
            warnings=warnings,
            recommendations=ids,
        )

    async def _admit(
        self, context: CallContext, snapshot: Snapshot, job: Job, *, override: bool
    ) -> str:
        """Check the job as Job.Register does, and return its warnings."""
        check_registration_enabled(snapshot)
        raw = decode_body(msgspec.json.encode(job), Job)
        write = JobWrite(job=raw, options=WriteOptions(namespace=job.namespace))
        of_registered_job(recommendations.APPLY.needs, context.principal.rights, write, snapshot)
        notes = admit(
            raw, self._core.settings, snapshot, rules=self._core.extensions.admission_rules
        ).notes
        unmet = await self._enforcement.check(snapshot, job, context.principal, override=override)
        return format_warnings([*notes, *unmet])


def _find(
    snapshot: Snapshot, row_id: str, context: CallContext, needs: Needs, request: msgspec.Struct
) -> Recommendation:
    """Find a recommendation, treating an unreadable one as not found (rpc/authorization.py)."""
    row, permissions = snapshot.rows(RECOMMENDATIONS).get(row_id), context.principal.rights
    if row is not None and granted(recommendations.GET.needs, permissions, row.namespace):
        require(needs, permissions, row.namespace)
        return row
    require(needs, permissions, namespace_of(request))
    raise NotFoundError(
        f'recommendation "{row_id[:80]}" not found; use its full ID, and check that it has not '
        "been applied or dismissed"
    )


def _check(requested: Recommendation) -> None:
    encoded = msgspec.json.encode(requested)
    if len(encoded) > MAX_BYTES or encoded.count(b"[") + encoded.count(b"{") > MAX_CONTAINERS:
        raise InvalidRequestError(
            f"a recommendation is limited to {MAX_BYTES} bytes and {MAX_CONTAINERS} opening "
            "brackets; shorten Meta and Stats"
        )
    if not (requested.job_id and requested.group and requested.task):
        raise InvalidRequestError("a recommendation requires JobID, Group and Task")
    if requested.resource not in FIELDS:
        raise InvalidRequestError(
            f'Resource must be "CPU" or "MemoryMB", not "{requested.resource}"'
        )
    minimum = LEAST[requested.resource]
    if not minimum <= requested.value <= MOST:
        raise InvalidRequestError(
            f"Value for {requested.resource} must be between {minimum} and {MOST}, not {requested.value}"
        )


def _resized(job: Job, rows: Sequence[Recommendation]) -> Job:
    def resized(group: str, task: Task) -> Task:
        values = {
            FIELDS[row.resource]: row.value
            for row in rows
            if (row.group, row.task) == (group, task.name)
        }
        return (
            replace(task, resources=replace(task.resources, **values)) if task.resources else task
        )

    groups = [
        replace(group, tasks=[resized(group.name, task) for task in group.tasks or ()])
        for group in job.task_groups or ()
    ]
    return replace(job, task_groups=groups)
