"""Redeploy jobs when the inputs of a template with `change_mode = "deploy"` change.

Clients report the change as a task event. The leader creates one new job version for all
reports of the same change, so the update block applies, including rolling steps, canaries,
promotion and rollback. The same reports never trigger a second version, however the deployment
ends.
"""

import asyncio

import msgspec

from nomadpy.fsm.commands import JobRegister
from nomadpy.models.allocations.template_inputs import deploys_inputs, outdated_since
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConflictError, NomadError
from nomadpy.scheduler.reconcile.updates import needs_replacement
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JOBS, JobKey

log = logs.get(__name__)

GATHER_S = 2.0
"""Clients see a change at different times, and a job's groups may share an input."""
RETRY_S = 1.0


def outdated_groups(snapshot: Snapshot, job: Job) -> list[str]:
    """Return the sorted groups that need to be redeployed.

    This excludes groups whose reports predate a version already created for them, and groups
    that the current version replaces anyway. A paused deployment is left alone.
    """
    key = (job.namespace, job.id)
    latest = snapshot.latest_deployment(*key)
    if job.stop or (latest is not None and latest.status == "paused"):
        return []
    started: dict[str, int] = {}
    for version in snapshot.job_versions(*key):
        for group in version.task_groups or []:
            started[group.name] = max(started.get(group.name, 0), group.inputs_version)
    outdated: set[str] = set()
    for alloc in snapshot.allocs_by_job(*key):
        since = None if terminal(alloc) else outdated_since(alloc)
        if (
            since is not None
            and alloc.job is not None
            and alloc.job.create_index == job.create_index
            and find_group(job, alloc.task_group) is not None
            and started.get(alloc.task_group, 0) <= since
            and not needs_replacement(alloc.job, job, alloc.task_group)
        ):
            outdated.add(alloc.task_group)
    return sorted(outdated)


def with_new_inputs(job: Job, groups: list[str]) -> Job:
    """Return the next version of a job, which replaces the allocations of some groups."""
    return msgspec.structs.replace(
        job,
        task_groups=[
            msgspec.structs.replace(group, inputs_version=job.version + 1)
            if group.name in groups
            else group
            for group in job.task_groups or []
        ],
    )


class TemplateDeployments(Duty):
    """Tracks jobs with template change reports that still need to be processed."""

    name = "template-deployments"
    tables = ("allocs", "deployments")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._dirty: set[JobKey] = set()
        self._wake = asyncio.Event()

    def restore(self, snapshot: Snapshot) -> None:
        """Queue every job that may have unprocessed reports."""
        self._dirty = set(snapshot.rows(JOBS).members("deploys_inputs", True))
        self._wake.set()

    def changed(self, changes: ChangeSet) -> None:
        """Track new reports, and jobs whose deployment resumed or ended."""
        for change in changes.changes:
            after = change.after
            if after is None:
                continue
            reported = (
                change.table == "allocs"
                and after.task_states
                and outdated_since(after) is not None
                and (change.before is None or change.before.task_states != after.task_states)
            )
            moved = (
                change.table == "deployments"
                and change.before is not None
                and change.before.status != after.status
            )
            if reported or moved:
                self._dirty.add((after.namespace, after.job_id))
                self._wake.set()

    async def run(self) -> None:
        """Deploy until canceled."""
        while True:
            await self._wake.wait()
            await asyncio.sleep(GATHER_S)
            self._wake.clear()
            work = sorted(self._dirty)
            self._dirty.clear()
            for key in work:
                try:
                    await self._check_job(key)
                except NomadError as error:
                    if not isinstance(error, ConflictError):
                        log.warning(
                            "failed to deploy template changes", job_id=key[1], error=error.message
                        )
                    self._dirty.add(key)
            if self._dirty:
                await asyncio.sleep(RETRY_S)
                self._wake.set()

    @counted
    async def _check_job(self, key: JobKey) -> None:
        core = self._core
        snapshot = core.snapshot()
        job = snapshot.job(*key)
        if job is None or not deploys_inputs(job):
            return
        groups = outdated_groups(snapshot, job)
        if not groups:
            return
        now_ns = core.clock.now_ns()
        await core.propose(
            JobRegister(
                job=with_new_inputs(job, groups),
                submission=snapshot.job_submission(*key, job.version),
                evaluation=new_evaluations.for_job(
                    job, "job-register", entropy=core.entropy, now_ns=now_ns
                ),
                enforce_index=job.job_modify_index,
            )
        )
        log.info("deploying template changes", job_id=job.id, groups=groups)
