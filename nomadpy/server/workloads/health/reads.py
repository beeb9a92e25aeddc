"""Answer reads that include job health: Job.Health, Job.Overview, and the job lists."""

import functools
from collections.abc import Callable, Hashable

import msgspec

from nomadpy.models.calls import Read
from nomadpy.models.envelope import Answer
from nomadpy.models.frameworks.framework import launched_by
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobListStub, JobSummary
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.listing import ALL_ROWS, Listing
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.kernel.reads.stubs import job_stub
from nomadpy.server.kernel.reads.visibility import visible_to
from nomadpy.server.workloads.health.assess import record_of
from nomadpy.server.workloads.health.overview import overview_of
from nomadpy.server.workloads.health.recorder import health_cache
from nomadpy.state import schema
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.watch import Key

_LISTED = (schema.JOBS.name, schema.JOB_SUMMARIES.name, schema.JOB_HEALTH.name)
_SOURCES = (schema.ALLOCS.name, schema.EVALS.name, schema.DEPLOYMENTS.name, schema.SERVICES.name)


class HealthReads:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        services.router.register(jobs.HEALTH, self.get)
        services.router.register(jobs.OVERVIEW, self.overview)

    async def get(self, _: CallContext, request: Read) -> Answer:
        """Return one job's health."""
        key = (request.options.namespace, request.id)
        watched: list[Key] = [("table", "jobs", key), ("table", schema.JOB_HEALTH.name, key)]

        def read(snapshot: Snapshot) -> Found:
            job = snapshot.job(*key)
            if job is None:
                return Found(index=snapshot.table_index("jobs"), missing="job not found")
            record = record_of(snapshot, job)
            index = max(job.modify_index, 0 if record is None else record.modify_index)
            return Found(index=index, value=health_cache(self._services).of(snapshot, job))

        return await self._services.queries.answer(request.options, watched, read)

    async def overview(self, context: CallContext, request: Read) -> Answer:
        """Return the totals of the visible jobs, with the unhealthy and the newest ones."""
        visible = visible_to(context, request.options)
        health = health_cache(self._services)
        rights = context.principal.rights
        view = SecretsView(rights)

        def read(snapshot: Snapshot) -> Listing[Job]:
            return Listing(
                visible.select(snapshot.jobs).where(_is_top_level),
                ALL_ROWS,
                token=lambda job: job.id,
                row=lambda job: (job, health.of(snapshot, job)),
            )

        def stub(job: Job, job_health: JobHealth) -> JobListStub:
            cause = rights.allows("namespace:read-job", job.namespace)
            return view.show(_stub(job, None, job_health, meta=False, cause=cause))

        return await self._services.queries.page(
            context,
            jobs.OVERVIEW,
            request,
            (schema.JOBS.name, schema.JOB_HEALTH.name),
            read,
            body_of=lambda listing, _: encode(overview_of(listing.rows, stub)),
            version=health.version,
        )


def _is_top_level(job: Job) -> bool:
    """Whether the job is no run of another job. The parent of a framework's task is not a job."""
    return not job.parent_id or bool(launched_by(job))


async def job_list(
    services: Services,
    context: CallContext,
    method: Method[Read, Answer],
    request: Read,
    select: Callable[[Snapshot], Span[Job]],
    *,
    meta: bool = False,
) -> Answer:
    """Answer with a page of job stubs. A caller who can list a job but not read it gets no cause."""
    health = health_cache(services)
    encoded = services.queries.rows.row
    health_of = health.of
    rights = context.principal.rights
    view = SecretsView(rights)

    @functools.cache
    def builder(namespace: str) -> tuple[Hashable, Callable[..., JobListStub]]:
        cause = rights.allows("namespace:read-job", namespace)
        kind = ("job stub", meta, cause, view.hides(namespace))
        return kind, lambda *parts: view.show(_stub(*parts, meta=meta, cause=cause))

    def read(snapshot: Snapshot) -> Listing[Job]:
        def row(job: Job) -> bytes:
            kind, stub = builder(job.namespace)
            summary = snapshot.job_summary(job.namespace, job.id)
            parts = (job, summary, health_of(snapshot, job))
            return encoded(kind, (job.namespace, job.id), parts, stub)

        return Listing(
            select(snapshot), request.options, token=lambda job: (job.namespace, job.id), row=row
        )

    return await services.queries.page(
        context, method, request, _LISTED, read, version=health.version
    )


def _stub(
    job: Job, summary: JobSummary | None, health: JobHealth, *, meta: bool, cause: bool
) -> JobListStub:
    if not cause:
        health = msgspec.structs.replace(health, reason="", alloc_id="", task="", last_run=None)
    return job_stub(job, summary, meta=meta, health=health)
