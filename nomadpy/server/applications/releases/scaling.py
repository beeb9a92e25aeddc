"""Release.Scale: change the counts of a stack's services, and let the leader judge the result."""

from msgspec.structs import replace

from nomadpy.feature_state.releases.commands import ReleaseWrite
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.models.calls import JobScale
from nomadpy.models.envelope import Answer
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.calls import ReleaseScale
from nomadpy.models.stacks.history import job_digest
from nomadpy.models.stacks.release import (
    MAX_JOBS,
    ReleaseResponse,
    ServiceRollout,
    StackRelease,
    StoredRelease,
)
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.applications.releases.endpoints import origin_of
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.workloads.jobs.count_changes import group_to_scale, scale_group, with_count
from nomadpy.server.workloads.jobs.writes import single
from nomadpy.state.engine.snapshot import Snapshot


class StackScaling:
    """The RPC handler. Each count changes as in Job.Scale, so it has the same checks and scaling event."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._enforcement = services.enforcement
        services.router.register(methods.SCALE, self.scale)

    async def scale(self, context: CallContext, request: ReleaseScale) -> Answer:
        """Check every change, apply them, and store a release that follows them."""
        core = self._core
        digests = await self._checked_digests(context, request)
        request_id = request.options.request_id
        origin = origin_of(request.origin, context)
        steps: dict[str, ServiceRollout] = {}
        warnings: dict[str, str] = {}
        for number, change in enumerate(request.changes):
            # The log deduplicates by request ID, so each entry needs its own.
            options = replace(
                request.options, request_id=request_id and f"{request_id}/scale-{number}"
            )
            step, notes = await self._apply(
                context, replace(change, options=options), origin.author
            )
            steps[step.job_id] = replace(step, digest=digests[step.job_id])
            if notes:
                warnings[step.job_id] = format_warnings(notes)
        release = StackRelease(
            id=core.entropy.uuid(),
            namespace=request.options.namespace,
            stack=request.stack,
            origin=origin,
            services=tuple(steps.values()),
            is_scaling=True,
        )
        row = StoredRelease(release=release)
        applied = await core.propose(ReleaseWrite(row=row, replaces=0), request_id=request_id)
        stored = core.snapshot().rows(RELEASES).get(applied.value) or row
        shown = SecretsView(context.principal.rights).show(stored.release)
        return written(ReleaseResponse(release=shown, warnings=warnings), applied.index)

    async def _apply(
        self, context: CallContext, change: JobScale, author: str
    ) -> tuple[ServiceRollout, list[str]]:
        notes: list[str] = []

        async def check(snapshot: Snapshot, job: Job) -> None:
            notes[:] = await self._enforcement.check(snapshot, job, context.principal)

        applied, evaluation = await scale_group(
            self._core,
            change.options.namespace,
            change,
            check,
            may_interrupt=_deploys_only_counts,
            author=author,
        )
        step = ServiceRollout(
            job_id=change.job_id,
            state="started",
            index=applied.index,
            job_modify_index=applied.value["job_modify_index"],
            eval_id=evaluation_of(self._core.snapshot(), evaluation, applied.index),
        )
        return step, notes

    async def _checked_digests(self, context: CallContext, request: ReleaseScale) -> dict[str, str]:
        """Return each job's digest. Raises an error if a count cannot change, before any has."""
        state, namespace = self._core.snapshot(), single(request.options)
        if not 0 < len(request.changes) <= MAX_JOBS:
            raise InvalidRequestError(f"Counts must have between 1 and {MAX_JOBS} entries")
        digests = {}
        for change in request.changes:
            job = state.job(namespace, change.job_id)
            if job is None or owning_stack(job) != request.stack:
                raise InvalidRequestError(
                    f'stack "{request.stack[:128]}" has no job "{change.job_id[:128]}"'
                )
            try:
                group = group_to_scale(state, job, change, _deploys_only_counts)
                count = group.count if change.count is None else change.count
                scaled = with_count(self._core, job, group, count)
            except InvalidRequestError as error:
                raise InvalidRequestError(f'job "{job.id}": {error.message}') from error
            await self._enforcement.check(state, scaled, context.principal)
            digests[job.id] = job_digest(job)
        return digests


def _deploys_only_counts(state: Snapshot, job: Job) -> bool:
    """Whether a job differs from its last stable version only in its counts, so that a count that does not fit can be corrected."""
    versions = state.job_versions(job.namespace, job.id)
    stable = next((version for version in versions if version.stable), None)
    return stable is not None and job_digest(stable) == job_digest(job)
