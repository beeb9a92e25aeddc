"""Job.Register, Job.Deregister and the other job writes."""

import functools
from collections.abc import Callable

import msgspec

from nomadpy.fsm import commands
from nomadpy.jobspec import releases
from nomadpy.jobspec.data_mounts import detach_warnings
from nomadpy.jobspec.findings.report import has_templates
from nomadpy.jobspec.migrations import without_old_migration
from nomadpy.jobspec.schedules.periodic import is_periodic
from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
from nomadpy.jobspec.validation.limits import is_large
from nomadpy.models import calls
from nomadpy.models.allocations.allocation import DesiredTransition
from nomadpy.models.envelope import ALL_NAMESPACES, Answer, WriteOptions
from nomadpy.models.jobs.job import Job, JobSubmission
from nomadpy.models.replies import (
    JobDeregisterResponse,
    JobRegisterResponse,
    JobStabilityResponse,
    JobValidateResponse,
)
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.denials import reject_denied_mounts
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError, NotFoundError, ValidationError
from nomadpy.server.kernel.endpoint_base import Services, evaluation_of, written
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.server.workloads.health.recorder import HealthRecorder
from nomadpy.server.workloads.job_admission.admission import (
    Admitted,
    admit,
    check_registration_enabled,
    reject_placeholders,
)
from nomadpy.server.workloads.job_admission.findings import NODES_NOT_CHECKED, job_findings
from nomadpy.server.workloads.job_admission.kept_extensions import with_kept_extensions
from nomadpy.server.workloads.job_admission.namespace_rules import rule_errors
from nomadpy.server.workloads.job_admission.parents import stored_parent
from nomadpy.server.workloads.job_admission.preserved_fields import (
    reverted,
    with_preserved_fields,
)
from nomadpy.server.workloads.job_admission.similar_jobs import SimilarJobs
from nomadpy.server.workloads.job_admission.single_writers import SingleWriters, check_writers
from nomadpy.server.workloads.jobs.count_changes import scale_group
from nomadpy.server.workloads.jobs.manual_changes import author_of, manual_change
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import ALLOCS

log = logs.get(__name__)


class JobWrites:
    """Handlers; all run on the leader."""

    def __init__(self, services: Services, run_blocking: RunBlocking) -> None:
        """run_blocking: runs a function off the event loop."""
        self._run_blocking = run_blocking
        self._services = services
        self._core = services.core
        self._enforcement = services.enforcement
        self._similar = SimilarJobs()
        self._core.extensions.job_policies.append(SingleWriters())
        register = services.router.register
        register(jobs.REGISTER, self.register)
        register(jobs.VALIDATE, self.validate)
        register(jobs.DEREGISTER, self.deregister)
        register(jobs.EVALUATE, self.evaluate)
        register(jobs.SCALE, self.scale)
        register(jobs.REVERT, self.revert)
        register(jobs.ROLLBACK, self._rollback)
        register(jobs.STABILITY, self.stability)
        register(jobs.TAG, self.tag)

    async def register(self, context: CallContext, request: calls.JobWrite) -> Answer:
        """Create or update a job, and queue an evaluation."""
        snapshot = self._core.snapshot()
        completed = with_kept_extensions(request, snapshot)
        job, warnings = await self.prepare(context, completed, snapshot)
        if self._changed_since(snapshot, job):
            return await self.register(context, request)
        return await self._put(
            context,
            job,
            request.options,
            submission=request.submission,
            enforce_index=request.enforce_index,
            eval_priority=request.eval_priority,
            warnings=format_warnings(warnings),
        )

    async def prepare(
        self, context: CallContext, request: calls.JobWrite, snapshot: Snapshot
    ) -> tuple[Job, list[str]]:
        """Admit a job for registration, and return it with its warnings. Raises NomadError."""
        core = self._core
        reject_placeholders(msgspec.to_builtins(request.submission))
        large = is_large(request.job)
        admitted = await self._admit(context, request, snapshot, core.entropy.uuid, large=large)
        findings = await self._findings(context, request, snapshot, large=large)
        job = admitted.job
        check_registration_enabled(snapshot)
        counted = with_preserved_fields(job, request, snapshot)
        now_ns = core.clock.now_ns()
        job = msgspec.structs.replace(
            counted.job, submit_time=now_ns, status="pending", manual_change=None
        )
        unmet = await self._enforcement.check(
            snapshot, job, context.principal, override=request.policy_override
        )
        detached = detach_warnings(snapshot.job(job.namespace, job.id), job)
        return job, [*admitted.notes, *findings, *counted.lost, *unmet, *detached]

    async def _admit(
        self,
        context: CallContext,
        request: calls.JobWrite,
        snapshot: Snapshot,
        new_id: Callable[[], str] | None = None,
        *,
        large: bool,
    ) -> Admitted:
        """Admit large jobs off the event loop. For small ones, a thread costs more than the work."""
        work = functools.partial(
            admit,
            request.job,
            self._core.settings,
            snapshot,
            namespace=request.options.namespace,
            new_id=new_id,
            rights=context.principal.rights,
            rules=self._core.extensions.admission_rules,
        )
        if large:
            admitted: Admitted = await self._run_blocking(work)
            return admitted
        # A dry run generates no scaling policy IDs, so its canonical form must not be reused.
        return work(similar=self._similar if new_id else None)

    async def _findings(
        self, context: CallContext, request: calls.JobWrite, snapshot: Snapshot, *, large: bool
    ) -> list[str]:
        shape = None if large else self._similar.shape_of(request.job, request.options.namespace)
        work = functools.partial(
            job_findings, self._services, request, snapshot, context.principal.rights, shape
        )
        is_slow = large or has_templates(request.job)
        findings: list[str] = await self._run_blocking(work) if is_slow else work()
        return findings

    def _changed_since(self, snapshot: Snapshot, job: Job) -> bool:
        """Whether another version was registered while the job was checked."""
        before, after = (
            state.job(job.namespace, job.id) for state in (snapshot, self._core.snapshot())
        )
        return (before and before.job_modify_index) != (after and after.job_modify_index)

    async def _put(
        self,
        context: CallContext,
        job: Job,
        options: WriteOptions,
        *,
        submission: JobSubmission | None = None,
        enforce_index: int | None = None,
        eval_priority: int = 0,
        warnings: str = "",
    ) -> Answer:
        core = self._core
        evaluation: Evaluation | None = None
        if new_evaluations.is_schedulable(job):
            evaluation = new_evaluations.for_job(
                job,
                "job-register",
                entropy=core.entropy,
                now_ns=core.clock.now_ns(),
                priority=eval_priority,
            )
        applied = await core.propose(
            commands.JobRegister(
                job=job,
                submission=submission,
                evaluation=evaluation,
                enforce_index=enforce_index,
                manual_change=manual_change(
                    core.snapshot(), job, "edit", author_of(context.principal)
                ),
            ),
            request_id=options.request_id,
        )
        eval_id = evaluation_of(core.snapshot(), evaluation, applied.index)
        return written(
            JobRegisterResponse(
                eval_id=eval_id,
                eval_create_index=applied.index if eval_id else 0,
                job_modify_index=applied.value["job_modify_index"],
                warnings=warnings,
                index=applied.index,
            ),
            applied.index,
        )

    async def validate(self, context: CallContext, request: calls.JobWrite) -> Answer:
        """Report every error in a job without storing it."""
        snapshot = self._core.snapshot()
        notes: list[str] = []
        problems: list[str] = []
        text = ""
        large = is_large(request.job)
        try:
            admitted = await self._admit(context, request, snapshot, large=large)
            notes += admitted.notes
            check_writers(snapshot, admitted.job)
        except (InvalidRequestError, ValidationError) as error:
            text = error.message
            problems = [line.strip()[2:] for line in text.splitlines() if line.strip()[:2] == "* "]
        notes += await self._findings(context, request, snapshot, large=large)
        if not context.principal.rights.allows("node:read"):
            notes.append(NODES_NOT_CHECKED)
        return written(
            JobValidateResponse(
                driver_config_validated=True,
                validation_errors=problems or None,
                error=text,
                warnings=format_warnings(notes),
            )
        )

    async def deregister(self, context: CallContext, request: calls.JobDeregister) -> Answer:
        """Stop or purge a job. An evaluation stops its allocations."""
        core = self._core
        namespace = single(request.options)
        await self._services.duties.of(HealthRecorder).keep_result((namespace, request.job_id))
        job = core.snapshot().job(namespace, request.job_id)
        if job is None:
            return written(JobDeregisterResponse())
        for check in core.extensions.stop_checks:
            if problem := check(core.snapshot(), job):
                raise InvalidRequestError(problem)
        evaluation: Evaluation | None = None
        # A parent has its own allocations if an earlier version was not a parent.
        live = core.snapshot().rows(ALLOCS).count("live_job", (namespace, job.id))
        if live or new_evaluations.is_schedulable(job):
            evaluation = new_evaluations.for_job(
                job,
                "job-deregister",
                entropy=core.entropy,
                now_ns=core.clock.now_ns(),
                priority=request.eval_priority,
            )
        applied = await core.propose(
            commands.JobDeregister(
                namespace=namespace,
                job_id=request.job_id,
                purge=request.purge,
                evaluation=evaluation,
                manual_change=manual_change(
                    core.snapshot(), job, "stop", author_of(context.principal)
                ),
            ),
            request_id=request.options.request_id,
        )
        eval_id = evaluation_of(core.snapshot(), evaluation, applied.index)
        return written(
            JobDeregisterResponse(
                eval_id=eval_id,
                eval_create_index=applied.index if eval_id else 0,
                job_modify_index=applied.index,
                index=applied.index,
            ),
            applied.index,
        )

    async def evaluate(self, _: CallContext, request: calls.JobEvaluate) -> Answer:
        """Reevaluate a job. `force_reschedule` retries its failed allocations immediately."""
        core = self._core
        job = self._job(request.options, request.job_id)
        if is_periodic(job):
            raise ValidationError("can't evaluate periodic job")
        if job.parameterized_job is not None and not job.dispatched:
            raise ValidationError("can't evaluate parameterized job")
        evaluation = new_evaluations.for_job(
            job, "job-register", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        forced = {}
        if request.force_reschedule:
            forced = {
                a.id: DesiredTransition(force_reschedule=True)
                for a in core.snapshot().allocs_by_job(job.namespace, job.id)
                if a.client_status == "failed" and a.desired_status == "run"
            }
        applied = await core.propose(
            commands.AllocTransition(transitions=forced, evaluations=[evaluation]),
            request_id=request.options.request_id,
        )
        return written(
            JobRegisterResponse(
                eval_id=evaluation_of(core.snapshot(), evaluation, applied.index),
                eval_create_index=applied.index,
                job_modify_index=job.job_modify_index,
                index=applied.index,
            ),
            applied.index,
        )

    async def scale(self, context: CallContext, request: calls.JobScale) -> Answer:
        """Change the count of one group, or record an event only."""
        unmet: list[str] = []

        async def check(snapshot: Snapshot, job: Job) -> None:
            unmet[:] = await self._enforcement.check(
                snapshot, job, context.principal, override=request.policy_override
            )

        applied, evaluation = await scale_group(
            self._core, single(request.options), request, check, author=author_of(context.principal)
        )
        return written(
            JobRegisterResponse(
                eval_id=evaluation_of(self._core.snapshot(), evaluation, applied.index),
                eval_create_index=applied.index if evaluation else 0,
                job_modify_index=applied.value["job_modify_index"],
                warnings=format_warnings(unmet),
                known_leader=True,
                index=applied.index,
            ),
            applied.index,
        )

    async def revert(self, context: CallContext, request: calls.JobRevert) -> Answer:
        """Revert the job to an earlier version."""
        core = self._core
        job = self._job(request.options, request.job_id)
        snapshot = core.snapshot()
        version = request.version
        if request.tag_name:
            tagged = next(
                (
                    v.version
                    for v in snapshot.job_versions(job.namespace, job.id)
                    if v.version_tag is not None and v.version_tag.name == request.tag_name
                ),
                None,
            )
            if tagged is None:
                raise NotFoundError(f'tag "{request.tag_name}" not found for job "{job.id}"')
            version = tagged
        if version == job.version:
            raise ValidationError("can't revert to current version")
        earlier = snapshot.job_version(job.namespace, job.id, version)
        if earlier is None:
            raise ValidationError(
                f'job "{job.id}" in namespace "{job.namespace}" at version {version} not found',
                subcode="no-version",
            )
        prior = request.enforce_prior_version
        _require_version(job, prior)
        reject_denied_mounts(context.principal.rights, earlier)
        revived = self._revive(earlier, snapshot)
        revived = reverted(revived, job, snapshot)
        revived, skipped = without_old_migration(revived, snapshot.jobs_with_dependencies())
        unmet = await self._enforcement.check(snapshot, revived, context.principal)
        if self._changed_since(snapshot, job):
            return await self.revert(context, request)
        return await self._put(
            context,
            revived,
            request.options,
            submission=snapshot.job_submission(job.namespace, job.id, version),
            warnings=format_warnings([*skipped, *unmet, *detach_warnings(job, revived)]),
            enforce_index=job.job_modify_index if prior is not None else None,
        )

    async def _rollback(self, context: CallContext, request: calls.JobRollback) -> Answer:
        job, snapshot = self._job(request.options, request.job_id), self._core.snapshot()
        _require_version(job, request.enforce_prior_version)
        versions = snapshot.job_versions(job.namespace, job.id)
        target = releases.rollback_target(releases.releases(versions))
        if target is None:
            raise InvalidRequestError(
                f'job "{job.id}" has no earlier release that deployed successfully; revert to a version instead'
            )
        reject_denied_mounts(context.principal.rights, target)
        restored, warnings = releases.with_current_counts(target, job)
        restored = self._revive(restored, snapshot)
        restored, skipped = without_old_migration(restored, snapshot.jobs_with_dependencies())
        warnings += skipped
        warnings += detach_warnings(job, restored)
        warnings += await self._enforcement.check(snapshot, restored, context.principal)
        response = await self._put(
            context,
            restored,
            request.options,
            submission=snapshot.job_submission(job.namespace, job.id, target.version),
            warnings=format_warnings(warnings),
            enforce_index=job.job_modify_index,
        )
        # A retried request returns the index of its first attempt, and has not left this release.
        if response.index > snapshot.index:
            await self._withdraw(releases.copies_of(job, versions))
        return response

    async def _withdraw(self, release: list[Job]) -> None:
        """Keep later rollbacks, including automatic ones, from returning to a release."""
        for job in (job for job in release if job.stable):
            command = commands.JobStability(
                namespace=job.namespace, job_id=job.id, version=job.version, stable=False
            )
            try:
                await self._core.propose(command)
            except NotFoundError:
                continue
            except NomadError as error:
                log.warning(
                    "rolled-back release is still stable", job_id=job.id, error=error.message
                )

    def _revive(self, earlier: Job, snapshot: Snapshot) -> Job:
        """Prepare a stored version for registration. Raises ValidationError if its namespace forbids it now."""
        revived = msgspec.structs.replace(
            earlier,
            parent_id=stored_parent(snapshot, earlier),
            stop=False,
            stable=False,
            version_tag=None,
            status="pending",
            submit_time=self._core.clock.now_ns(),
        )
        namespace = snapshot.namespace(earlier.namespace)
        restrict = self._core.settings.restrict_privileged_ports
        if namespace and (broken := rule_errors(revived, namespace, restrict_privileged=restrict)):
            raise ValidationError(format_errors(broken))
        return revived

    async def stability(self, _: CallContext, request: calls.JobStability) -> Answer:
        """Mark a version stable or not."""
        job = self._job(request.options, request.job_id)
        applied = await self._core.propose(
            commands.JobStability(
                namespace=job.namespace,
                job_id=job.id,
                version=request.version,
                stable=request.stable,
            ),
            request_id=request.options.request_id,
        )
        return written(JobStabilityResponse(index=applied.index), applied.index)

    async def tag(self, _: CallContext, request: calls.JobTag) -> Answer:
        """Tag a version so that it is retained, or remove the tag."""
        core = self._core
        job = self._job(request.options, request.job_id)
        version = request.version if request.version is not None else job.version
        applied = await core.propose(
            commands.JobTag(
                namespace=job.namespace,
                job_id=job.id,
                version=None if request.unset else version,
                name=request.name,
                description=request.description,
                unset=request.unset,
            ),
            request_id=request.options.request_id,
        )
        tagged = core.snapshot().job_version(job.namespace, job.id, version)
        mark = tagged.version_tag if tagged is not None else None
        body = {
            "Name": "" if request.unset else request.name,
            "Description": "" if request.unset else request.description,
            "TaggedTime": mark.tagged_time if mark is not None else 0,
            "Index": applied.index,
            "KnownLeader": False,
            "LastContact": 0,
            "NextToken": "",
        }
        # This response has no index header.
        return written(body)

    def _job(self, options: WriteOptions, job_id: str) -> Job:
        namespace = single(options)
        job = self._core.snapshot().job(namespace, job_id)
        if job is None:
            raise NotFoundError("job not found")
        return job


def single(options: WriteOptions) -> str:
    """Return the single namespace that a write targets."""
    if options.namespace == ALL_NAMESPACES:
        raise InvalidRequestError("writes require a specific namespace, not the wildcard")
    return options.namespace


def _require_version(job: Job, version: int | None) -> None:
    if version is not None and version != job.version:
        raise ValidationError(f"Current job has version {job.version}; enforcing version {version}")
