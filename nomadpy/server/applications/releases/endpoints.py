"""Release.Submit, Release.Rollback, Release.Get and Release.List."""

import asyncio
import functools
import uuid

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.feature_state.releases.stacks import stack_jobs
from nomadpy.fsm.formats import require_format
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.stacks.calls import ReleaseRollback, ReleaseSubmit
from nomadpy.models.stacks.history import job_digest
from nomadpy.models.stacks.parts import PARTS_FORMAT
from nomadpy.models.stacks.release import (
    MAX_JOBS,
    MAX_TEXT,
    Fallback,
    ReleaseOrigin,
    ReleaseResponse,
    StackRelease,
    StagedJob,
    StoredRelease,
)
from nomadpy.models.stacks.stack import STACKS_FORMAT
from nomadpy.models.stacks.variables import record_path
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs as job_methods
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.errors import (
    ConflictError,
    InvalidRequestError,
    TooLargeError,
    ValidationError,
)
from nomadpy.runtime.printable import one_line
from nomadpy.server.access.variables.endpoints import path_error
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.applications.releases.drafting import draft, numbered
from nomadpy.server.applications.releases.earlier_versions import as_submission
from nomadpy.server.applications.releases.observing.baseline import with_baseline
from nomadpy.server.applications.releases.plain_volumes import with_plain_volumes
from nomadpy.server.applications.releases.progress import Observed
from nomadpy.server.applications.releases.record import RecordEditor
from nomadpy.server.applications.releases.reverting import forecast_revert
from nomadpy.server.applications.releases.revisions import check_revision
from nomadpy.server.applications.releases.steps import start_jobs
from nomadpy.server.applications.releases.writes import propose_step
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.workloads.deployments.replaced_secrets import ReadVariable
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.server.workloads.jobs.writes import JobWrites, single
from nomadpy.server.workloads.scheduling.trial_state import with_job
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import values
from nomadpy.state.tables import jobs

MAX_BYTES = 15 << 20
"""For a release's jobs and their sources, which must fit in the RPC frame that takes them to the leader."""
_MAX_ENTRY_BYTES = 3 << 20
"""The limit while a release cannot be staged in parts."""
_ATTEMPTS = 5


class Releases:
    """RPC handlers."""

    def __init__(self, services: Services, job_writes: JobWrites) -> None:
        self._services = services
        self._core = services.core
        self._job_writes = job_writes
        services.router.register(methods.SUBMIT, self.submit)
        services.router.register(methods.ROLLBACK, self.rollback)
        services.router.register(methods.GET, self.get)
        services.router.register(methods.LIST, self.list)

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """Return one release."""

        def find(state: Snapshot) -> StackRelease | None:
            row = state.rows(RELEASES).get(request.id)
            return (
                row.release if row and row.release.namespace == request.options.namespace else None
            )

        return await self._services.queries.row(
            request.options,
            RELEASES.name,
            find,
            missing="release not found",
            key=request.id,
            show=SecretsView(context.principal.rights).show,
        )

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """List the releases of a namespace or of one of its stacks, newest first. Scalings are left out."""
        namespace = request.options.namespace
        stack = request.flags.get("stack")

        def read(state: Snapshot) -> Found:
            rows = (
                releases.of_stack(state, namespace, stack)
                if stack
                else values(state.rows(RELEASES))
            )
            listed = [
                SecretsView(context.principal.rights).show(row.release)
                for row in rows
                if row.release.namespace == namespace and not row.release.is_scaling
            ]
            listed.sort(key=lambda release: -release.create_index)
            return Found(index=state.table_index(RELEASES.name), value=listed)

        return await self._services.queries.answer(
            request.options, [("table", RELEASES.name)], read
        )

    async def submit(self, context: CallContext, request: ReleaseSubmit) -> Answer:
        """Admit all of a release's jobs, and then store it and start the first of them, atomically."""
        _check(request, self._core.snapshot())
        request_id = request.options.request_id
        for attempt in range(1, _ATTEMPTS):
            try:
                # Rejections are deduplicated by ID too, so each attempt needs its own.
                return await self._submit(
                    context, request, request_id and f"{request_id}/{attempt}"
                )
            except ConflictError:
                continue
        return await self._submit(context, request, request_id)

    async def rollback(self, context: CallContext, request: ReleaseRollback) -> Answer:
        """Submit an earlier release's stored jobs, which the caller need not be able to read or write."""
        state = self._core.snapshot()
        rights = context.principal.rights
        require_format("a rollback by this token", STACKS_FORMAT, state.log_format())
        answer = await self.submit(context, as_submission(request, state, rights))
        response = msgspec.json.decode(answer.body, type=ReleaseResponse)
        shown = ReleaseResponse(release=SecretsView(rights).show(response.release))
        return written(shown, answer.index)

    async def _submit(
        self, context: CallContext, request: ReleaseSubmit, request_id: str
    ) -> Answer:
        core = self._core
        namespace = request.options.namespace
        state = core.snapshot()
        release_id = _release_id(request) or core.entropy.uuid()
        if request.expected is not None:
            # A retry must not take its own first attempt for someone else's change.
            if not request.dry_run and (earlier := state.rows(RELEASES).get(release_id)):
                response = ReleaseResponse(release=earlier.release, revision_checked=True)
                return written(response, earlier.release.create_index)
            check_revision(
                state, namespace, request.stack, request.expected, context.principal.rights
            )
        is_checked = request.expected is not None
        if request.dry_run:
            state = _without_jobs(state, namespace, request.removed)
        staged, warnings = await self._admit(context, request, state)
        release = StackRelease(
            id="" if request.dry_run else release_id,
            namespace=namespace,
            stack=request.stack,
            origin=origin_of(request.origin, context),
            rollback_to=request.rollback_to,
            submit_time=core.clock.now_ns(),
        )
        row = draft(release, request, staged, state)
        previous = releases.newest(state, namespace, request.stack)
        record = None
        may_access = functools.partial(
            context.principal.rights.allows_variable, namespace, record_path(request.stack)
        )
        if state.log_format() >= STACKS_FORMAT or (may_access("read") and may_access("write")):
            editor = RecordEditor(self._services, namespace, request.stack)
            source = one_line(request.promoted_from[:MAX_TEXT])
            row = numbered(row, editor.history, previous, state, promoted_from=source)
            row = replace(
                row, fallback=await self._admitted(context, namespace, state, row.fallback)
            )
            row = await with_plain_volumes(self._services, row, state)
            record = None if request.dry_run else editor.write()
        variables = variable_reader(state, self._services.keyring)
        if request.dry_run:
            return written(
                replace(_forecast(row, state, variables, warnings), revision_checked=is_checked)
            )
        if not request.ignore_requests:
            row = await with_baseline(self._services, row, previous)
        health = functools.partial(health_cache(self._services).of, state)
        step = start_jobs(row, Observed(state, core.clock.now_ns(), health, variables))
        applied = await propose_step(core, state, step, record, request_id)
        stored = core.snapshot().rows(RELEASES).get(applied.value) or row
        response = ReleaseResponse(
            release=stored.release, warnings=warnings, revision_checked=is_checked
        )
        return written(response, applied.index)

    async def _admit(
        self, context: CallContext, request: ReleaseSubmit, state: Snapshot
    ) -> tuple[dict[str, StagedJob], dict[str, str]]:
        """Check each job as if those before it were registered."""
        staged: dict[str, StagedJob] = {}
        warnings: dict[str, str] = {}
        for write in request.jobs:
            try:
                job, notes = await self._job_writes.prepare(context, write, state)
                current = state.job(job.namespace, job.id)
                if current is None or not jobs.same_spec(current, job):
                    state = with_job(state, job, now_ns=self._core.clock.now_ns())
            except (InvalidRequestError, ValidationError) as error:
                raise InvalidRequestError(f'job "{write.job["ID"]}": {error.message}') from error
            staged[job.id] = StagedJob(job=job, submission=write.submission)
            if notes:
                warnings[job.id] = format_warnings(notes)
            await asyncio.sleep(0)
        return staged, warnings

    async def _admitted(
        self, context: CallContext, namespace: str, state: Snapshot, fallback: Fallback
    ) -> Fallback:
        """The leader reverts only what the submitter could have reverted."""
        obstacle = fallback.obstacle
        if not _may_revert(context, namespace):
            obstacle = "its token has neither submit-job nor revert-job"
        for job_id, digest in fallback.digests.items():
            versions = (
                job for job in state.job_versions(namespace, job_id) if job_digest(job) == digest
            )
            try:
                if earlier := next(versions, None):
                    await self._services.enforcement.check(state, earlier, context.principal)
            except ValidationError:
                obstacle = f'a job policy rejects the earlier version of "{job_id}"'
        return replace(fallback, obstacle=obstacle)


def _release_id(request: ReleaseSubmit) -> str:
    """Return the ID that every retry of a release with an expected revision has, and "" for any other release."""
    if request.expected is None or not request.options.request_id:
        return ""
    name = f"{request.options.namespace}/{request.stack}/{request.options.request_id}"
    return str(uuid.uuid5(uuid.NAMESPACE_URL, name))


def _forecast(
    row: StoredRelease, state: Snapshot, variables: ReadVariable, warnings: dict[str, str]
) -> ReleaseResponse:
    if obstacle := row.fallback.obstacle:
        return ReleaseResponse(warnings=warnings, revert_obstacle=obstacle)
    return ReleaseResponse(warnings=warnings, not_reverted=forecast_revert(row, state, variables))


def _check(request: ReleaseSubmit, state: Snapshot) -> None:
    namespace = single(request.options)
    if not request.stack or "/" in request.stack or path_error(record_path(request.stack)):
        raise InvalidRequestError(
            "Stack must be a name of letters, digits, hyphens and underscores"
        )
    # A release without jobs records the ones that the stack has.
    if len(request.jobs) > MAX_JOBS or not (
        request.jobs or stack_jobs(state, namespace, request.stack)
    ):
        raise InvalidRequestError(f"a release must have between 1 and {MAX_JOBS} jobs")
    size = len(msgspec.msgpack.encode(request))
    if size > MAX_BYTES:
        raise TooLargeError(
            f"a release's jobs are limited to {MAX_BYTES >> 20} MiB; deploy some of its services at a time"
        )
    if size > _MAX_ENTRY_BYTES:
        feature = f"a release of over {_MAX_ENTRY_BYTES >> 20} MiB"
        require_format(feature, PARTS_FORMAT, state.log_format())
    for write in request.jobs:
        namespaces = {write.options.namespace, write.job.get("Namespace") or namespace}
        stack = (write.job.get("Meta") or {}).get(STACK_KEY)
        if namespaces != {namespace} or stack != request.stack:
            raise InvalidRequestError(
                f'job "{write.job.get("ID")}" must be in the release\'s namespace, and its meta {STACK_KEY} must name the stack'
            )
    job_ids = [write.job.get("ID") for write in request.jobs]
    members = [job_id for group in request.update_groups for job_id in group]
    for field, names in (
        ("Jobs", job_ids),
        ("UpdateGroups", members),
        ("Removed", request.removed),
    ):
        if len(names) > MAX_JOBS or len(set(names)) < len(names):
            raise InvalidRequestError(
                f"{field} can name at most {MAX_JOBS} jobs, and each only once"
            )


def _may_revert(context: CallContext, namespace: str) -> bool:
    return any(
        context.principal.rights.allows(need, namespace) for need in job_methods.REVERT.needs
    )


def origin_of(stated: ReleaseOrigin, context: CallContext) -> ReleaseOrigin:
    """Return what the submitter has stated, as single lines, with the name of its token."""
    token = context.principal.name if context.principal.kind == "token" else ""
    texts = msgspec.structs.asdict(replace(stated, token=token))
    return ReleaseOrigin(**{name: one_line(text[:MAX_TEXT]) for name, text in texts.items()})


def _without_jobs(state: Snapshot, namespace: str, job_ids: tuple[str, ...]) -> Snapshot:
    trial = StateStore(state.schema)
    trial.replace(state)
    with trial.transaction(state.index + 1) as tx:
        for job_id in job_ids:
            jobs.remove(tx, namespace, job_id)
    return trial.snapshot()
