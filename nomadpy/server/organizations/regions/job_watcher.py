"""Watch the other regions of multi-region jobs, to advance local deployments and fail over.

Every second, the leader sends each region one query covering all jobs that are deploying or
have a failover block. The decision logic is in rollout.py and failover.py.
"""

import asyncio

from nomadpy.fsm.commands import DeploymentUpdate, JobRegister
from nomadpy.jobspec.multiregion import given_back
from nomadpy.jobspec.validation.job import count_errors
from nomadpy.models.cluster.regions import CopiesRead, CopiesReply, CopyKey, CopyState
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import regions
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, ValidationError
from nomadpy.runtime.event_loop.task_owner import OneForEach
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.organizations.regions.failover import Contact, failed_over, key_of
from nomadpy.server.organizations.regions.peers import Peers
from nomadpy.server.organizations.regions.rollout import SILENT, next_status, rollout_status
from nomadpy.server.workloads.deployments.rollback import has_auto_revert, rollback
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.schema import JOBS

log = logs.get(__name__)

INTERVAL_S = 1.0
ANSWER_S = 3.0
STEP_JOBS = 100
"""The number of jobs to look up before yielding to the event loop."""


class MultiregionWatcher(Duty):
    """Queries the other regions and responds to their queries."""

    name = "multiregion-watcher"
    is_external = True

    def __init__(self, services: Services, peers: Peers) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._queries = services.queries
        self._peers = peers
        self._contacts: dict[str, Contact] = {}
        self._keys_by_region: dict[str, list[CopyKey]] = {}
        self._failing: set[CopyKey] = set()
        services.router.register(regions.COPIES, self.copies)

    async def copies(self, _: CallContext, request: CopiesRead) -> CopiesReply:
        """Answer Region.Copies. A region without a quorum does not answer, and so counts as silent."""
        await self._queries.consistent()
        states = []
        for key in request.keys:
            states.append(_state_of(self._core.snapshot(), key))
            if len(states) % STEP_JOBS == 0:
                await asyncio.sleep(0)
        now_s = self._core.clock.monotonic()
        ages = {n: now_s - c.answered_s for n, c in self._contacts.items() if c.answers(now_s)}
        return CopiesReply(states=states, heard_ago_s=ages)

    def stop(self) -> None:
        """Discard the timers. The next leadership term measures silence from scratch."""
        self._contacts = {}

    async def run(self) -> None:
        """Poll the other regions and review jobs until canceled."""
        async with asyncio.TaskGroup() as group:
            pollers = OneForEach(group, self._poll_region, name="region-copies")
            while True:
                watched = self._watched()
                pollers.start(self._keys_by_region)
                await asyncio.sleep(INTERVAL_S)
                await self._review_all(watched)

    def _watched(self) -> list[Job]:
        """Return the jobs to watch, and record what to query in each region."""
        snapshot, local_region = self._core.snapshot(), self._core.settings.region
        watched, self._keys_by_region = [], {}
        for job in select(snapshot.rows(JOBS), "multiregion", True):
            block = job.multiregion
            if (
                block is None
                or job.stop
                or job.region != local_region
                or local_region not in block.names
            ):
                continue
            if block.failover is not None or _active_deployment(snapshot, job) is not None:
                watched.append(job)
                for name in block.names:
                    if name != local_region:
                        self._keys_by_region.setdefault(name, []).append(key_of(job))
        now_s = self._core.clock.monotonic()
        self._contacts = {
            n: self._contacts.get(n) or Contact(alive_s=now_s) for n in self._keys_by_region
        }
        return watched

    async def _poll_region(self, region: str) -> None:
        keys, contact = self._keys_by_region[region], self._contacts[region]
        try:
            reply = await self._peers.call(
                region, regions.COPIES, CopiesRead(keys=keys), timeout_s=ANSWER_S, repeat=True
            )
        except NomadError as error:
            log.debug("region is not responding", region=region, error=error.message)
            return
        now_s = self._core.clock.monotonic()
        if not contact.answers(now_s):
            contact.steady_s = now_s
        contact.alive_s = contact.answered_s = now_s
        contact.copies = dict(zip(keys, reply.states, strict=False))
        for name, age_s in reply.heard_ago_s.items():
            if third := self._contacts.get(name):
                third.alive_s = max(third.alive_s, now_s - age_s)

    async def _review_all(self, watched: list[Job]) -> None:
        failed_before, self._failing = self._failing, set()
        for job in watched:
            try:
                await self._review(job)
            except NomadError as error:
                log_at_level = log.debug if key_of(job) in failed_before else log.warning
                log_at_level(
                    "failed to advance multi-region job", job_id=job.id, error=error.message
                )
                self._failing.add(key_of(job))
            await asyncio.sleep(0)

    @counted
    async def _review(self, job: Job) -> None:
        snapshot = self._core.snapshot()
        present = snapshot.job(job.namespace, job.id)
        if present is None or present.job_modify_index != job.job_modify_index:
            return
        deployment = _active_deployment(snapshot, job)
        desired = failed_over(job, self._contacts, self._core.clock.monotonic())
        # A new version would resume a deployment that an operator paused.
        if desired is not job and (deployment is None or deployment.status != "paused"):
            await self._scale(job, desired)
        elif deployment is not None and deployment.is_multiregion:
            await self._advance(snapshot, job, deployment)

    async def _advance(self, snapshot: Snapshot, job: Job, deployment: Deployment) -> None:
        core, block = self._core, job.multiregion
        assert block is not None
        others = {}
        for name in block.names:
            if name != job.region:
                contact = self._contacts[name]
                copy = contact.copy(key_of(job), core.clock.monotonic())
                others[name] = SILENT if copy is None else copy.rollout
        status, description = next_status(deployment, block, job.region, others)
        if (status, description) == (deployment.status, deployment.status_description):
            return
        reverts = status == "failed" and has_auto_revert(deployment)
        variables = variable_reader(snapshot, self._keyring)
        end = rollback(snapshot, deployment, description, variables, wanted=reverts)
        evaluation = new_evaluations.for_deployment(
            snapshot, deployment, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        await core.propose(
            DeploymentUpdate(
                deployment_id=deployment.id,
                status=status,
                description=end.description,
                evaluation=None if status == deployment.status else evaluation,
                job=end.job,
            )
        )

    async def _scale(self, job: Job, wanted: Job) -> None:
        core = self._core
        if too_many := count_errors(wanted, core.settings.job_max_count):
            raise ValidationError(too_many[0])
        taken_over = wanted.multiregion.taken_over if wanted.multiregion else None
        lost = ", ".join(taken_over.regions if taken_over else ())
        evaluation = new_evaluations.for_job(
            wanted, "job-scaling", entropy=core.entropy, now_ns=core.clock.now_ns()
        )
        await core.propose(
            JobRegister(
                job=wanted,
                submission=core.snapshot().job_submission(job.namespace, job.id, job.version),
                evaluation=evaluation,
                enforce_index=job.job_modify_index,
            )
        )
        if lost:
            log.warning("job failed over", namespace=job.namespace, job_id=job.id, lost=lost)
        else:
            log.info("job failed back", namespace=job.namespace, job_id=job.id)


def _active_deployment(snapshot: Snapshot, job: Job) -> Deployment | None:
    latest = snapshot.latest_deployment(job.namespace, job.id)
    if latest is None or latest.status not in DEPLOYMENT_ACTIVE:
        return None
    is_current = (latest.job_version, latest.job_create_index) == (job.version, job.create_index)
    return latest if is_current else None


def _state_of(snapshot: Snapshot, key: CopyKey) -> CopyState:
    namespace, job_id, rollout_id = key
    job = snapshot.job(namespace, job_id)
    status = rollout_status(snapshot, job, rollout_id)
    if job is None or job.multiregion is None:
        return CopyState(rollout=status)
    summary = snapshot.job_summary(namespace, job_id)
    running = {
        name: counts.running for name, counts in ((summary and summary.summary) or {}).items()
    }
    groups = given_back(job).task_groups or ()
    complete = job.stop or all(running.get(group.name, 0) >= group.count for group in groups)
    return CopyState(rollout=status, active=not job.stop, complete=complete)
