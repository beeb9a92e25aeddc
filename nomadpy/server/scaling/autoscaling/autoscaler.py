"""Scale task groups according to their policies.

Enabled policies are evaluated concurrently as they come due: metric_sources/ collects the
check values, and scheduler/scaling/decide.py picks the count. Changes take the same path as a
user's (server/workloads/jobs/count_changes.py) and record the reason in a scaling event. Cooldowns are derived
from these events, so they survive a leader change. Earlier evaluation results do not, so a new
leader does not scale in until it has collected its own.
"""

import asyncio
import heapq
import zlib
from collections.abc import Mapping, Sequence

import msgspec

from nomadpy.models.autoscaling.scaling import ScalingCheck, ScalingEvaluation, ScalingEvent
from nomadpy.models.calls import JobScale
from nomadpy.models.jobs.job import Job, TaskGroup, find_group
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.scaling.decide import Bounds, Result, Scaled, Seen, Verdict, decide, wake
from nomadpy.scheduler.scaling.policy import Check, Policy
from nomadpy.scheduler.scaling.queries import read_query
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.settings import AutoscalerSettings
from nomadpy.server.scaling.metric_sources.proxy_traffic import ProxyTraffic
from nomadpy.server.scaling.metric_sources.source import Group, Source, group_in, services_of
from nomadpy.server.workloads.deployments.traffic import ServiceKey
from nomadpy.server.workloads.job_admission.scaling_policies import drivers, evaluated, policy_of
from nomadpy.server.workloads.jobs.count_changes import scale_group
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import JOBS, JobKey

log = logs.get(__name__)

AT_ONCE = 64
MEASURE_S = 15.0
SOON_S = 1.0
"""The retry delay for a scaling change that connections are waiting for."""
FAILURES = 3
"""Consecutive failed measurements before an event is emitted."""
SETTLE_S = 20.0
"""The grace period after an election, when clients may still be connecting and failures are
expected.
"""
REPEAT_NS = 600 * 1_000_000_000
"""The minimum interval between events for a flapping source, because only recent events are
retained.
"""

_FOLLOWS = {
    "": "the group will not be scaled in",
    "ignore": "it is ignored",
    "fail": "the group will not be scaled",
}
"""The consequence of a check without a value, by its on_error setting."""

GroupKey = tuple[str, str, str]
"""Namespace, job and group."""


class _TrackedGroup(msgspec.Struct):
    """A group with a scaling policy. `due_s` is its next evaluation; `again` requests one right
    after the current one.

    `failures` counts consecutive failures per check. `said` holds the checks that have emitted
    an event, and `worked` those that have returned a value.
    """

    policy: Policy
    problems: list[str]
    services: frozenset[ServiceKey]
    due_s: float = 0.0
    again: bool = False
    seen: Seen = Seen()
    busy: bool = False
    latest: ScalingEvaluation | None = None
    failures: dict[str, int] = {}
    reported: set[str] = set()
    worked: set[str] = set()


class Autoscaler(Duty):
    """Evaluates all scaling policies."""

    name = "autoscaler"
    is_external = True
    tables = ("jobs",)

    def __init__(
        self,
        core: Core,
        settings: AutoscalerSettings,
        traffic: ProxyTraffic,
        sources: Mapping[str, Source],
    ) -> None:
        """sources: the metric sources, by name."""
        self._core = core
        self._traffic = traffic
        self._sources = sources
        self._settings = settings
        self._drivers = drivers(settings)
        self._groups: dict[GroupKey, _TrackedGroup] = {}
        self._restored: Sequence[JobKey] = ()
        self._heap: list[tuple[float, GroupKey]] = []
        self._changed = asyncio.Event()
        self._busy = 0
        self._since_s = 0.0

    def restore(self, snapshot: Snapshot) -> None:
        """Queue the jobs that have policies. `run` loads them in batches."""
        self.stop()
        self._traffic.began()
        self._since_s = self._core.clock.monotonic()
        self._restored = snapshot.rows(JOBS).members("scaled", True)

    def stop(self) -> None:
        """Discard earlier evaluation results."""
        self._groups.clear()
        self._heap.clear()
        self._busy = 0

    def changed(self, changes: ChangeSet) -> None:
        """Track job changes."""
        for change in changes.changes:
            if change.table != "jobs":
                continue
            before: Job | None = change.before
            after: Job | None = change.after
            if before is not None and (
                after is None or before.job_modify_index != after.job_modify_index
            ):
                kept = {} if after is None else evaluated(after)
                for group in before.task_groups or []:
                    if group.name not in kept:
                        self._groups.pop((before.namespace, before.id, group.name), None)
            if after is not None and (
                before is None or before.job_modify_index != after.job_modify_index
            ):
                self._follow(after)

    def connections_wait(self, services: Sequence[ServiceKey]) -> None:
        """Immediately evaluate the scaled-to-zero groups that offer these services."""
        snapshot = self._core.snapshot()
        for key, watched in self._groups.items():
            if watched.services.isdisjoint(services):
                continue
            group = find_group(snapshot.job(key[0], key[1]), key[2])
            if group is None or group.count:
                continue
            if watched.busy:
                watched.again = True
            else:
                self._plan(key, watched, 0.0)

    def latest(self, namespace: str, job_id: str, group: str) -> ScalingEvaluation | None:
        """Return the current leader's latest evaluation of a group's policy."""
        watched = self._groups.get((namespace, job_id, group))
        return None if watched is None else watched.latest

    async def run(self) -> None:
        """Evaluate what is due until canceled."""
        await self._follow_restored()
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                now_s = self._core.clock.monotonic()
                while self._heap and self._heap[0][0] <= now_s and self._busy < AT_ONCE:
                    due_s, key = heapq.heappop(self._heap)
                    watched = self._groups.get(key)
                    if watched is not None and watched.due_s == due_s and not watched.busy:
                        watched.busy = True
                        self._busy += 1
                        tasks.create_task(self._evaluate(key, watched), name=f"scale-{key[1]}")
                wait_s = None
                if self._heap and self._busy < AT_ONCE:
                    wait_s = max(0.0, self._heap[0][0] - now_s)
                await wait_at_most(self._changed, wait_s)

    # -- which groups -----------------------------------------------------------------------------------

    async def _follow_restored(self) -> None:
        keys, self._restored = self._restored, ()
        async for key in in_steps(keys):
            if (job := self._core.snapshot().job(*key)) is not None:
                self._follow(job)

    def _follow(self, job: Job) -> None:
        for name, group in evaluated(job).items():
            key = (job.namespace, job.id, name)
            parsed = policy_of(group, self._settings, self._drivers)
            policy, problems = parsed.policy, parsed.problems
            services = frozenset((job.namespace, service) for service in services_of(group))
            known = self._groups.get(key)
            if known is not None and (known.policy, known.problems) == (policy, problems):
                known.services = services
                continue
            watched = self._groups[key] = _TrackedGroup(policy, problems, services)
            # Spread evaluations over the interval so that policies created together do not query all nodes at
            # once.
            share = 0.0 if problems else zlib.crc32("/".join(key).encode()) % 1000 / 1000
            self._plan(key, watched, share * policy.interval_ns / SECOND)

    def _plan(self, key: GroupKey, watched: _TrackedGroup, wait_s: float) -> None:
        watched.due_s = self._core.clock.monotonic() + wait_s
        heapq.heappush(self._heap, (watched.due_s, key))
        self._changed.set()

    # -- one evaluation -----------------------------------------------------------------------------------

    async def _evaluate(self, key: GroupKey, watched: _TrackedGroup) -> None:
        wait_s = watched.policy.interval_ns / SECOND
        try:
            if not await self._evaluated(key, watched):
                wait_s = min(wait_s, SOON_S)
        except Exception:
            # An error ends this task but must not take down the other leader duties.
            log.exception("failed to evaluate scaling policy", job_id=key[1], group=key[2])
        finally:
            watched.busy = False
            self._busy -= 1
            self._changed.set()
        if self._groups.get(key) is watched:
            self._plan(key, watched, 0.0 if watched.again else wait_s)
            watched.again = False

    @counted
    async def _evaluated(self, key: GroupKey, watched: _TrackedGroup) -> bool:
        """Return False when connections wait for a change that could not be made."""
        snapshot = self._core.snapshot()
        job = snapshot.job(key[0], key[1])
        group = find_group(job, key[2])
        if job is None or group is None or group.scaling is None:
            return True
        policy = watched.policy
        bounds = Bounds(group.scaling.min, group.scaling.max)
        use = self._traffic.use(job.namespace, group)
        wake_verdict = wake(
            policy,
            count=group.count,
            bounds=bounds,
            use=use,
            seen=watched.seen,
            now_ns=self._core.clock.now_ns(),
        )
        results: list[Result] = []
        if wake_verdict is not None:
            verdict, watched.seen = wake_verdict
        elif watched.problems:
            self._show(watched, group, Verdict(count=0, wanted=0, why="", held=watched.problems[0]))
            return True
        elif not policy.schedule.is_active(self._core.clock.now_ns()):
            watched.seen = Seen()
            why = "the policy is outside its schedule"
            self._show(watched, group, Verdict(count=group.count, wanted=group.count, why=why))
            return True
        else:
            results = await self._measure(group_in(snapshot, job, group), policy)
            newest = self._core.snapshot().job(key[0], key[1])
            if newest is None or newest.job_modify_index != job.job_modify_index:
                # The measurements belong to a job that no longer exists.
                return True
            verdict, watched.seen = decide(
                policy,
                results,
                count=group.count,
                bounds=bounds,
                last=last_scaled(snapshot.scaling_events(key[0], key[1]).get(key[2], [])),
                use=use,
                seen=watched.seen,
                now_ns=self._core.clock.now_ns(),
            )
        if verdict.count != group.count:
            verdict = await self._scale(job, group, verdict, results)
        self._show(watched, group, verdict, results)
        await self._report_failures(watched, job, group, results)
        return wake_verdict is None or not verdict.held

    async def _measure(self, group: Group, policy: Policy) -> list[Result]:
        now_ns = self._core.clock.now_ns()
        async with asyncio.TaskGroup() as tasks:
            pending = [
                tasks.create_task(self._measure_check(group, check), name=f"check-{check.name}")
                for check in policy.checks
                if check.schedule.is_active(now_ns)
            ]
        return [task.result() for task in pending]

    async def _measure_check(self, group: Group, check: Check) -> Result:
        if not check.strategy.measures:
            return Result(check=check, found=Measurement(points=(0.0,)))
        query = read_query(self._drivers[check.source], check.query)
        try:
            async with asyncio.timeout(MEASURE_S):
                measurement = await self._sources[check.source](group, check, query)
        except TimeoutError:
            return Result(check=check, error=f"timed out after {MEASURE_S:g} seconds")
        except NomadError as error:
            return Result(check=check, error=error.message)
        return Result(check=check, found=measurement)

    async def _scale(
        self, job: Job, group: TaskGroup, verdict: Verdict, results: Sequence[Result]
    ) -> Verdict:
        """Apply the change. If it fails, return the verdict with the reason."""
        held = ""
        deployment = self._core.snapshot().latest_deployment(job.namespace, job.id)
        if (
            deployment is not None
            and deployment.status in DEPLOYMENT_ACTIVE
            and deployment.job_create_index == job.create_index
        ):
            held = "a deployment is in progress"
        elif job.type in ("system", "sysbatch"):
            held = f'jobs of type "{job.type}" are not autoscaled'
        else:
            assert group.scaling is not None
            meta = {"nomad_policy_id": group.scaling.id}
            for result in results:
                if result.check.name == verdict.deciding and result.found and result.found.points:
                    meta |= {"check": result.check.name, "target": result.check.strategy.text()}
                    meta |= {"value": f"{result.found.points[-1]:g}"}
            check = f' (check "{verdict.deciding}")' if verdict.deciding else ""
            request = JobScale(
                job_id=job.id,
                group=group.name,
                count=verdict.count,
                message=f"autoscaler: {group.count} -> {verdict.count} because {verdict.why}{check}",
                meta=meta,
                enforce_index=job.job_modify_index,
            )
            try:
                await scale_group(self._core, job.namespace, request)
                log.info(
                    "task group scaled",
                    job_id=job.id,
                    group=group.name,
                    count=verdict.count,
                    was=group.count,
                )
                self._core.metrics.count("nomad.nomad.autoscaler.scaled")
            except NomadError as error:
                held = error.message
        return msgspec.structs.replace(verdict, held=held) if held else verdict

    def _show(
        self,
        watched: _TrackedGroup,
        group: TaskGroup,
        verdict: Verdict,
        results: Sequence[Result] = (),
    ) -> None:
        watched.latest = ScalingEvaluation(
            time=self._core.clock.now_ns(),
            count=group.count,
            wanted=verdict.wanted,
            reason=verdict.why,
            held=verdict.held,
            until=verdict.until_ns,
            checks=[
                ScalingCheck(
                    name=result.check.name,
                    source=result.check.source,
                    query=result.check.query,
                    target=result.check.strategy.text(),
                    value=result.found.points[-1]
                    if result.found and result.found.points and result.check.strategy.measures
                    else None,
                    error=result.error,
                )
                for result in results
            ],
        )

    async def _report_failures(
        self, watched: _TrackedGroup, job: Job, group: TaskGroup, results: Sequence[Result]
    ) -> None:
        """Record one event for each source that starts failing, and no more until it recovers."""
        if self._core.clock.monotonic() - self._since_s < SETTLE_S:
            return
        for result in results:
            name = result.check.name
            if not result.error:
                watched.failures[name] = 0
                watched.reported.discard(name)
                watched.worked.add(name)
                continue
            watched.failures[name] = watched.failures.get(name, 0) + 1
            if watched.failures[name] < FAILURES or name in watched.reported:
                continue
            events = self._core.snapshot().scaling_events(job.namespace, job.id)
            failed_ns = last_failure(events.get(group.name, []), name)
            if name in watched.worked and self._core.clock.now_ns() - failed_ns < REPEAT_NS:
                continue
            watched.reported.add(name)
            if name not in watched.worked and failed_ns:
                # A previous leader already reported this.
                continue
            assert group.scaling is not None
            follows = _FOLLOWS[result.check.on_error]
            request = JobScale(
                job_id=job.id,
                group=group.name,
                error=True,
                message=f'autoscaler: check "{name}" has no value, so {follows}: {result.error}'[
                    :1000
                ],
                meta={"nomad_policy_id": group.scaling.id, "check": name},
            )
            try:
                await scale_group(self._core, job.namespace, request)
            except NomadError as error:
                watched.reported.discard(name)
                log.debug("failed to record scaling event", job_id=job.id, error=error.message)


def last_scaled(events: Sequence[ScalingEvent]) -> Scaled | None:
    """Return the latest count change, whether manual or automatic."""
    for event in events:
        if event.count is not None and event.count != event.previous_count:
            return Scaled(event.time, event.count > event.previous_count)
    return None


def last_failure(events: Sequence[ScalingEvent], check: str) -> int:
    """Return the time of a check's latest event if it is a failure, or 0."""
    for event in events:
        if (event.meta or {}).get("check") == check:
            return event.time if event.error else 0
    return 0
