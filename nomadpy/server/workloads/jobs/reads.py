"""Job.List, Job.Get and the other job reads."""

from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec import releases
from nomadpy.jobspec.data_mounts import detach_warnings
from nomadpy.jobspec.migrations import without_old_migration
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.calls import Read
from nomadpy.models.envelope import DEFAULT_NAMESPACE, Answer
from nomadpy.models.jobs.job import Job, TaskGroupScaleStatus, VersionSubmission
from nomadpy.models.replies import JobRollbackPlan, JobScaleStatusResponse, JobVersionsResponse
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.listing import ALL_ROWS, Listing
from nomadpy.server.kernel.reads.narrowing import indexed_jobs, requirements_of
from nomadpy.server.kernel.reads.query import Found, truth
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.stubs import plain_stubs
from nomadpy.server.kernel.reads.visibility import Visible, visible_to
from nomadpy.server.workloads.deployments.waits import with_waits
from nomadpy.server.workloads.health.reads import job_list
from nomadpy.state.engine.ordered import SortedKeys, Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import EVALS, JobKey


def _compared_to(versions: list[Job], flags: dict[str, str]) -> Job | None:
    """Return the base version for diffs, or None to diff each against its predecessor. Raises
    InvalidRequestError.
    """
    if tag := flags.get("diff_tag"):
        matches = [job for job in versions if job.version_tag and job.version_tag.name == tag]
        missing = f"tag {go_quote(tag)} not found"
    elif number := flags.get("diff_version"):
        matches = [job for job in versions if job.version == int(number)]
        missing = f"version {int(number)} not found"
    else:
        return None
    if not matches:
        raise InvalidRequestError(missing, status=500)
    return matches[0]


class JobReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._queries = services.queries
        register = services.router.register
        register(jobs.LIST, self.list)
        register(jobs.GET, self.get)
        register(jobs.STATUSES, self.statuses)
        register(jobs.SUMMARY, self.summary)
        register(jobs.ALLOCATIONS, self.allocations)
        register(jobs.EVALUATIONS, self.evaluations)
        register(jobs.DEPLOYMENTS, self.deployments)
        register(jobs.LATEST_DEPLOYMENT, self.latest_deployment)
        register(jobs.VERSIONS, self.versions)
        register(jobs.ROLLBACK_PLAN, self._rollback_plan)
        register(jobs.SUBMISSION, self.submission)
        register(jobs.SCALE_STATUS, self.scale_status)
        register(jobs.SERVICES, self.services)
        register(jobs.ACTIONS, self.actions)

    async def list(self, context: CallContext, request: Read) -> Answer:
        """List the jobs in one or all namespaces."""
        visible = visible_to(context, request.options)
        prefix = request.options.prefix

        def select(snapshot: Snapshot) -> Span[Job]:
            required = requirements_of(request.options)
            candidates = None if prefix else indexed_jobs(snapshot, visible.namespace, required)
            if candidates is None:
                return jobs_of(snapshot, visible, prefix)
            return visible.filter(candidates)

        return await job_list(
            self._services,
            context,
            jobs.LIST,
            request,
            select,
            meta=truth(request.flags, "meta"),
        )

    async def get(self, context: CallContext, request: Read) -> Answer:
        """One job."""

        def read(snapshot: Snapshot) -> Found:
            job = snapshot.job(request.options.namespace, request.id)
            if job is None:
                return Found(index=snapshot.table_index("jobs"), missing="job not found")
            body = self._queries.encoded(context, job_key(request), job)
            return Found(index=job.modify_index, value=body)

        return await self._queries.answer(
            request.options, [("table", "jobs", job_key(request))], read
        )

    async def statuses(self, context: CallContext, request: Read) -> Answer:
        """List job statuses for dashboards, most recently changed first. Flags: include_children, jobs."""
        visible = visible_to(context, request.options)
        prefix, requested = request.options.prefix, request.flags.get("jobs")
        with_children = truth(request.flags, "include_children")

        def read(snapshot: Snapshot) -> Listing[Job]:
            rows = _named_jobs(snapshot, requested) if requested else snapshot.jobs_by_change()
            return Listing(
                visible.filter(rows).where(
                    lambda job: (with_children or not job.parent_id) and job.id.startswith(prefix)
                ),
                request.options,
                token=_modify_order,
                row=lambda job: encode(job_status(snapshot, job)),
                descending=True,
                # A row has all allocations of its job.
                step=1,
            )

        tables = ("jobs", "allocs", "deployments")
        return await self._queries.page(context, jobs.STATUSES, request, tables, read)

    async def summary(self, _: CallContext, request: Read) -> Answer:
        """Return allocation counts by group and status."""

        def read(snapshot: Snapshot) -> Found:
            summary = snapshot.job_summary(request.options.namespace, request.id)
            if summary is None:
                return Found(index=snapshot.table_index("job_summaries"), missing="job not found")
            return Found(index=summary.modify_index, value=summary)

        return await self._queries.answer(
            request.options, [("table", "job_summaries", job_key(request))], read
        )

    async def allocations(self, context: CallContext, request: Read) -> Answer:
        """List the job's allocations. With all=true, include those of earlier jobs with the same
        name.
        """
        include_all = truth(request.flags, "all")

        def read(snapshot: Snapshot) -> Listing[Allocation]:
            namespace = request.options.namespace
            job = snapshot.job(namespace, request.id)
            allocs = snapshot.allocs_of_job(namespace, request.id)
            if job is not None and not include_all:
                created = job.create_index
                allocs = allocs.where(lambda a: a.job is None or a.job.create_index == created)
            return Listing(
                allocs,
                ALL_ROWS,
                token=lambda a: a.id,
                row=plain_stubs(self._queries.rows),
            )

        watched: list[Key] = [("by", "allocs", "job", job_key(request))]
        return await self._queries.page(
            context, jobs.ALLOCATIONS, request, ("allocs",), read, watched=watched
        )

    async def evaluations(self, context: CallContext, request: Read) -> Answer:
        """The job's evaluations."""
        under = (EVALS, "job", job_key(request))
        return await self._queries.members(context, jobs.EVALUATIONS, request, under, encode)

    async def deployments(self, _: CallContext, request: Read) -> Answer:
        """List the job's deployments. With all=true, include those of earlier jobs with the same
        name.
        """
        include_all = truth(request.flags, "all")

        def select(snapshot: Snapshot, namespace: str, job_id: str) -> list[Deployment]:
            job = snapshot.job(namespace, job_id)
            return [
                d
                for d in snapshot.deployments_by_job(namespace, job_id)
                if include_all or job is None or d.job_create_index == job.create_index
            ]

        return await self._read_for_job(request, "deployments", select)

    async def latest_deployment(self, _: CallContext, request: Read) -> Answer:
        """The newest deployment and what it waits for, or null."""
        gates = self._services.core.extensions.deployment_gates
        return await self._read_for_job(
            request,
            "deployments",
            lambda s, ns, i: with_waits(s, s.latest_deployment(ns, i), gates),
        )

    async def _read_for_job(
        self, request: Read, table: str, select: Callable[[Snapshot, str, str], Any]
    ) -> Answer:
        def read(snapshot: Snapshot) -> Found:
            value = select(snapshot, request.options.namespace, request.id)
            return Found(index=snapshot.table_index(table), value=value)

        return await self._queries.answer(
            request.options, [("by", table, "job", job_key(request))], read
        )

    async def versions(self, context: CallContext, request: Read) -> Answer:
        """List retained versions, newest first, with optional diffs against the previous version or
        a given version or tag.
        """
        with_diffs = truth(request.flags, "diffs")

        def read(snapshot: Snapshot) -> Found:
            versions = snapshot.job_versions(request.options.namespace, request.id)
            if not versions:
                index = snapshot.table_index("job_versions")
                return Found(index=index, missing="job versions not found")
            view = SecretsView(context.principal.rights)
            diffs = None
            if with_diffs:
                base = _compared_to(versions, request.flags)
                older = versions[1:] if base is None else [base] * len(versions)
                pairs = zip(older, versions, strict=False)
                diffs = [view.diff(old, new) for old, new in pairs] or None
            index = max(version.modify_index for version in versions)
            return Found(
                index=index,
                value=JobVersionsResponse(
                    versions=list(map(view.show, versions)),
                    diffs=diffs,
                    index=index,
                    known_leader=True,
                ),
            )

        return await self._queries.answer(
            request.options, [("by", "job_versions", "job", job_key(request))], read
        )

    async def _rollback_plan(self, context: CallContext, request: Read) -> Answer:
        def read(snapshot: Snapshot) -> Found:
            versions = snapshot.job_versions(request.options.namespace, request.id)
            if not versions:
                return Found(index=snapshot.table_index("job_versions"), missing="job not found")
            history, current = releases.releases(versions), versions[0]
            target = releases.rollback_target(history)
            restored = releases.with_current_counts(target, current)[0] if target else None
            warnings: list[str] = []
            if restored:
                dependents = snapshot.jobs_with_dependencies()
                restored, warnings = without_old_migration(restored, dependents)
                warnings += detach_warnings(current, restored)
            view = SecretsView(context.principal.rights)
            plan = JobRollbackPlan(
                current_version=current.version,
                current_release_stable=any(job.stable for job in history[0]),
                target_version=target.version if target else None,
                diff=view.diff(current, restored) if restored else None,
                warnings="\n".join(warnings),
            )
            return Found(index=max(job.modify_index for job in versions), value=plan)

        return await self._queries.answer(
            request.options, [("by", "job_versions", "job", job_key(request))], read
        )

    async def submission(self, context: CallContext, request: Read) -> Answer:
        """Return the source that a version was submitted with."""
        version = int(request.flags.get("version", "0") or 0)

        def read(snapshot: Snapshot) -> Found:
            stored = snapshot.job_submission(request.options.namespace, request.id, version)
            if stored is None:
                index = snapshot.table_index("job_submissions")
                return Found(index=index, missing="job source not found")
            job = snapshot.job_version(request.options.namespace, request.id, version)
            source = VersionSubmission(
                **msgspec.structs.asdict(stored),
                namespace=request.options.namespace,
                job_id=request.id,
                version=version,
                job_modify_index=job.job_modify_index if job else 0,
            )
            shown = SecretsView(context.principal.rights).show(source)
            return Found(index=snapshot.table_index("job_submissions"), value=shown)

        return await self._queries.answer(
            request.options, [("table", "job_submissions", (*job_key(request), version))], read
        )

    async def scale_status(self, _: CallContext, request: Read) -> Answer:
        """Return each group's desired and actual counts, and its scaling events."""

        def read(snapshot: Snapshot) -> Found:
            namespace = request.options.namespace
            job = snapshot.job(namespace, request.id)
            if job is None:
                return Found(index=snapshot.table_index("jobs"), missing="job not found")
            index = max(
                job.modify_index, snapshot.table_index("allocs", "deployments", "scaling_events")
            )
            return Found(index=index, value=scale_status(snapshot, job))

        key = job_key(request)
        keys: list[Key] = [
            ("table", "jobs", key),
            ("by", "allocs", "job", key),
            ("by", "deployments", "job", key),
            ("table", "scaling_events", key),
        ]
        return await self._queries.answer(request.options, keys, read)

    async def services(self, context: CallContext, request: Read) -> Answer:
        """List the job's service registrations."""
        key = (request.options.namespace, request.id)

        def read(snapshot: Snapshot) -> Found:
            view = SecretsView(context.principal.rights)
            rows = list(map(view.service, snapshot.services_by_job(*key)))
            return Found(index=snapshot.table_index("services"), value=rows)

        return await self._queries.answer(request.options, [("by", "services", "job", key)], read)

    async def actions(self, _: CallContext, request: Read) -> Answer:
        """The actions that the job's tasks offer."""

        def read(snapshot: Snapshot) -> Found:
            job = snapshot.job(request.options.namespace, request.id)
            rows = [
                {"Name": action.name, "TaskName": task.name, "TaskGroupName": group.name}
                for group in (job.task_groups if job else None) or []
                for task in group.tasks or []
                for action in task.actions or []
            ]
            return Found(index=job.modify_index if job else 0, value=rows)

        return await self._queries.answer(
            request.options, [("table", "jobs", job_key(request))], read
        )


def job_key(request: Read) -> JobKey:
    """Return the requested job's key."""
    return request.options.namespace, request.id


def jobs_of(snapshot: Snapshot, visible: Visible, prefix: str) -> Span[Job]:
    """The visible jobs whose ID begins with `prefix`, by namespace and ID."""
    return visible.select(lambda namespace: snapshot.jobs_by_prefix(namespace, prefix))


def _modify_order(job: Job) -> tuple[int, str]:
    # An index alone is not a unique position, because one entry can change several jobs.
    return job.modify_index, f"{job.namespace}.{job.id}"


def _named_jobs(snapshot: Snapshot, requested: str) -> Span[Job]:
    """Return the existing jobs from a JSON list of {Namespace, ID}. Raises InvalidRequestError."""
    try:
        names = msgspec.json.decode(requested, type=list[dict[str, str]])
    except msgspec.MsgspecError as cause:
        raise InvalidRequestError(f"jobs must be a list of namespaces and IDs: {cause}") from cause
    matches = (
        snapshot.job(entry.get("Namespace") or DEFAULT_NAMESPACE, entry.get("ID", ""))
        for entry in names
    )
    by_place = {_modify_order(job): job for job in matches if job is not None}
    return Span(SortedKeys.of(by_place), by_place.__getitem__)


def _child_statuses(snapshot: Snapshot, job: Job) -> list[str] | None:
    """The status of each job that this one launched or dispatched; None for a job that does neither."""
    if job.parent_id or (job.periodic is None and job.parameterized_job is None):
        return None
    summary = snapshot.job_summary(job.namespace, job.id)
    if summary is None or (children := summary.children) is None:
        return []
    return (
        ["pending"] * children.pending + ["running"] * children.running + ["dead"] * children.dead
    )


def job_status(snapshot: Snapshot, job: Job) -> dict[str, Any]:
    """One row of /v1/jobs/statuses."""
    deployment = snapshot.latest_deployment(job.namespace, job.id)
    summary = None
    if deployment is not None:
        states = list((deployment.task_groups or {}).values())
        summary = {
            "ID": deployment.id,
            "IsActive": deployment.status in DEPLOYMENT_ACTIVE,
            "JobVersion": deployment.job_version,
            "Status": deployment.status,
            "StatusDescription": deployment.status_description,
            "AllAutoPromote": bool(states) and all(s.auto_promote for s in states),
            "RequiresPromotion": any(s.desired_canaries and not s.promoted for s in states),
        }
    allocs = [
        a
        for a in snapshot.allocs_by_job(job.namespace, job.id)
        if a.job is None or a.job.create_index == job.create_index
    ]
    return {
        "ID": job.id,
        "Name": job.name,
        "Namespace": job.namespace,
        "ParentID": job.parent_id,
        "Type": job.type,
        "Status": job.status,
        "NodePool": job.node_pool,
        "Datacenters": job.datacenters,
        "Priority": job.priority,
        "Version": job.version,
        "SubmitTime": job.submit_time,
        "ModifyIndex": job.modify_index,
        "Stop": job.stop,
        "IsPack": "pack.name" in (job.meta or {}),
        "GroupCountSum": sum(group.count for group in job.task_groups or []),
        "ChildStatuses": _child_statuses(snapshot, job),
        "LatestDeployment": summary,
        "Allocs": [_alloc_status(a) for a in allocs],
    }


def _alloc_status(alloc: Allocation) -> dict[str, Any]:
    health = alloc.deployment_status
    return {
        "ID": alloc.id,
        "Group": alloc.task_group,
        "ClientStatus": alloc.client_status,
        "NodeID": alloc.node_id,
        "JobVersion": alloc.job.version if alloc.job else 0,
        "FollowupEvalID": alloc.followup_eval_id,
        "HasPausedTask": any(s.paused for s in (alloc.task_states or {}).values()),
        "DeploymentStatus": {
            "Canary": bool(health and health.canary),
            "Healthy": health.healthy if health else None,
        },
    }


def scale_status(snapshot: Snapshot, job: Job) -> JobScaleStatusResponse:
    """The body of /v1/job/:id/scale. It counts allocations, because the latest deployment may be of an older count."""
    events = snapshot.scaling_events(job.namespace, job.id)
    by_group: dict[str, list[Allocation]] = {}
    for alloc in snapshot.allocs_by_job(job.namespace, job.id):
        by_group.setdefault(alloc.task_group, []).append(alloc)
    groups: dict[str, TaskGroupScaleStatus] = {}
    for group in job.task_groups or []:
        allocs = by_group.get(group.name, [])
        placed = [a for a in allocs if not terminal(a)]
        health = [a.deployment_status.healthy for a in placed if a.deployment_status]
        running = sum(a.client_status == "running" for a in allocs)
        groups[group.name] = TaskGroupScaleStatus(
            desired=group.count,
            placed=len(placed),
            running=running,
            healthy=health.count(True),
            unhealthy=health.count(False),
            events=events.get(group.name) or None,
        )
    return JobScaleStatusResponse(
        job_id=job.id,
        namespace=job.namespace,
        job_create_index=job.create_index,
        job_modify_index=job.modify_index,
        job_stopped=job.stop,
        task_groups=groups,
    )
