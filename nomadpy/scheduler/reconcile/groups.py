"""Reconcile a service or batch job's allocations, producing stops, updates, and placements.

The result only describes the work. placement/group_placer.py chooses nodes, and service.py builds the plan.
"""

from collections.abc import Callable, Iterable

from nomadpy.models import gotime
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.allocation import Allocation, alloc_index
from nomadpy.models.allocations.handover import UNREPLACED, is_replaced_first
from nomadpy.models.allocations.serving import elected, not_serving
from nomadpy.models.allocations.terminal_status import client_terminal, terminal
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.workers import runs_workers
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import AllocStop
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.decision import DELAYED_RESCHEDULING, DISCONNECT_TIMEOUT, follow_up
from nomadpy.scheduler.reconcile import canaries as reconcile_canaries
from nomadpy.scheduler.reconcile.alloc_sets import (
    AllocSets,
    classify,
    disconnect_rules,
    is_gone,
    is_unproven,
    lost_while_stopping,
    replaced_while_unknown,
)
from nomadpy.scheduler.reconcile.canaries import CanarySet
from nomadpy.scheduler.reconcile.descriptions import (
    ABANDONED,
    LOST,
    MIGRATING,
    NOT_NEEDED,
    RECONNECTED,
    RESCHEDULED,
    UNKNOWN,
)
from nomadpy.scheduler.reconcile.group_rollout import GroupRollout, is_deployed
from nomadpy.scheduler.reconcile.reconciled import Placement, Reconciled
from nomadpy.scheduler.reconcile.reschedule import delay, next_reschedule
from nomadpy.scheduler.reconcile.slots import (
    after_taken,
    as_retries,
    by_name,
    places_to_fill,
    with_predecessors,
    without_interrupted,
)
from nomadpy.scheduler.reconcile.updates import needs_replacement, same_version
from nomadpy.scheduler.snapshot import Snapshot


class GroupReconciler:
    """Reconciles one job with its allocations, one group at a time."""

    def __init__(
        self,
        job: Job | None,
        evaluation: Evaluation,
        snapshot: Snapshot,
        can_stay: Callable[[Allocation, TaskGroup], bool],
        *,
        now_ns: int,
        entropy: Entropy,
        can_resize: Callable[[Allocation], bool] = lambda _: False,
        keeps_standby: bool = True,
    ) -> None:
        """can_stay: whether an allocation's node is still feasible for the group's current version.

        can_resize: whether a resize in place can spare an allocation its replacement. keeps_standby: whether to keep the
        allocations of `canaries.standing_by`.
        """
        self._job = job
        self._evaluation = evaluation
        self._snapshot = snapshot
        self._can_stay = can_stay
        self._can_resize = can_resize
        self._keeps_standby = keeps_standby
        self._now_ns = now_ns
        self._entropy = entropy
        self._result = Reconciled()
        self._rollout = GroupRollout(
            job, evaluation, snapshot, self._result, now_ns=now_ns, entropy=entropy
        )
        self._complete = True

    def reconcile(self, allocs: Iterable[Allocation]) -> Reconciled:
        """Return the changes that the job's allocations need."""
        allocs = list(allocs)
        self._result.stops += lost_while_stopping(allocs, self._snapshot)
        by_group: dict[str, list[Allocation]] = {}
        for alloc in allocs:
            by_group.setdefault(alloc.task_group, []).append(alloc)
        self._rollout.settle()
        job = self._job
        if job is None or job.stop:
            for name in sorted(by_group):
                self._stop_all(name, by_group[name])
            return self._result
        groups = {group.name: group for group in job.task_groups or ()}
        for name in sorted(by_group.keys() - groups.keys()):
            self._stop_all(name, by_group[name])
        for group in groups.values():
            self._reconcile_group(job, group, by_group.get(group.name, []))
        if self._complete:
            self._rollout.finish()
        return self._result

    def _stop_all(self, group: str, allocs: list[Allocation]) -> None:
        stopped = 0
        for alloc in sorted(allocs, key=by_name):
            if terminal(alloc):
                continue
            is_node_lost = is_gone(self._snapshot.node(alloc.node_id))
            self._stop(
                alloc,
                LOST if is_node_lost else NOT_NEEDED,
                client_status="lost" if is_node_lost else "",
            )
            stopped += 1
        self._result.updates[group] = DesiredUpdates(stop=stopped)

    def _reconcile_group(self, job: Job, group: TaskGroup, allocs: list[Allocation]) -> None:
        updates: dict[str, int] = {"stop": 0, "ignore": 0}
        allocs = self._stop_unneeded_canaries(allocs, updates)
        sets = classify(
            allocs,
            job,
            group,
            self._snapshot,
            self._evaluation,
            self._rollout.current,
            self._now_ns,
            self._rollout.retried,
        )
        if is_deployed(job, group) and not any(same_version(alloc.job, job) for alloc in allocs):
            _replace_exhausted(job, group, sets)
        state = self._rollout.state(group)
        for canary in reconcile_canaries.take_out_moving(sets, state):
            self._stop(canary, MIGRATING)
        later = [alloc for alloc, _ in sets.failed_later]
        canaries = reconcile_canaries.canary_set(state, [*sets.kept, *later], sets.failed_now)

        self._stop_gone(sets, updates)
        self._delay_replacements(job, sets)
        kept = sorted([*sets.kept, *later], key=by_name)
        waiting = self._mark_unknown(job, group, sets, updates)
        kept += waiting
        standby = reconcile_canaries.standing_by(
            job, self._rollout.current, state, kept, self._snapshot
        )
        if standby and self._keeps_standby:
            self._result.has_standby = True
            self._complete = False
            standby_ids = {alloc.id for alloc in standby}
            kept = [alloc for alloc in kept if alloc.id not in standby_ids]
            updates["ignore"] += len(standby)
        if group.count == 1 and not canaries.canarying:
            # Leaving it out opens its slot. The drain marks it for migration once the replacement serves.
            staying = [alloc for alloc in kept if not self._is_replaced_first(alloc, job, group)]
            updates["ignore"] += len(kept) - len(staying)
            kept = staying

        count = group.count
        running = len(kept) + len(sets.migrating)
        if running > count and reconcile_canaries.await_promotion(job, group, state, kept):
            # A lower count is part of the new version, so it applies once the canaries have proven that version.
            count = running
        kept, migrating = self._shrink(group, count, kept, sets.migrating, canaries, updates)
        unchanged, in_place, destructive = self._compare(
            job, group, kept, {alloc.id for alloc in waiting}
        )
        retried = self._rollout.retried
        if retried and (
            sets.failed_now
            or destructive
            or len(kept) < group.count
            or any(is_unproven(alloc, retried) for alloc in unchanged)
        ):
            # They join the new deployment, which reevaluates their health.
            in_place += [alloc for alloc in unchanged if not terminal(alloc)]
            unchanged = [alloc for alloc in unchanged if terminal(alloc)]
        missing_canaries = reconcile_canaries.missing(job, group, state, canaries, destructive)
        canarying = canaries.canarying or bool(missing_canaries)
        if canarying:
            kept = [alloc for alloc in kept if alloc.id not in canaries.ids]
        slots = places_to_fill(job, group, sets, kept, migrating, downgrade=canarying)
        if job.type == "batch" and slots and allocs:
            slots = as_retries(slots, job, allocs)
        is_user_triggered = self._evaluation.triggered_by == "job-register"
        if group.on_interruption == interruptions.FAIL and not is_user_triggered:
            slots = without_interrupted(slots, job, allocs, sets.lost)

        active = self._rollout.current is None or self._rollout.current.status not in (
            "paused",
            "failed",
        )
        ready = active and not canarying
        limit = self._rollout.limit(job, group, kept, destructive)
        self._rollout.begin(
            job,
            group,
            allocs,
            updating=bool(in_place or destructive),
            placing=bool(slots),
            canarying=bool(missing_canaries),
        )
        if self._rollout.is_held(group):
            active = ready = False
            unchanged, in_place = [*unchanged, *in_place], []
        if not ready:
            slots = [
                placement
                for placement in after_taken(slots, allocs, downgrade=canarying)
                if self._rollout.may_replace(placement)
            ]
        limit -= min(len(slots), limit)
        if 0 < limit < len(destructive):
            unhealthy = self._unhealthy(destructive)
            leaders = elected(self._snapshot.services_by_job(job.namespace, job.id))
            ordered = sorted(destructive, key=lambda a: (a.id in leaders, a.id not in unhealthy))
        else:
            ordered = destructive
        chosen, postponed = (
            ordered[:limit] if ready else [],
            ordered[limit:] if ready else destructive,
        )

        result = self._result
        result.in_place += in_place
        result.placements += with_predecessors(slots, allocs)
        if missing_canaries and active:
            used = [*kept, *migrating]
            result.placements += self._further_canaries(
                missing_canaries,
                canaries,
                group,
                reconcile_canaries.names(job, group, missing_canaries, canaries, destructive, used),
            )
        result.destructive += [
            Placement(name=alloc.name, group=group, previous=alloc, replaces=True)
            for alloc in chosen
        ]
        self._migrate(group, migrating, downgrade=canarying)
        result.updates[group.name] = DesiredUpdates(
            ignore=len(unchanged) + len(postponed) + updates["ignore"],
            place=len(slots),
            migrate=len(migrating),
            stop=updates["stop"],
            in_place_update=len(in_place),
            destructive_update=len(chosen),
            canary=missing_canaries if active else 0,
            disconnect=updates.get("disconnect", 0),
            reschedule_now=len(sets.failed_now),
            reschedule_later=len(sets.failed_later),
        )
        # The deployment does not wait for a failed allocation whose slot is already filled.
        busy = slots or destructive or in_place or migrating or sets.failed_later
        if busy or missing_canaries or not self._rollout.is_complete(group):
            self._complete = False

    def _is_replaced_first(self, alloc: Allocation, job: Job, group: TaskGroup) -> bool:
        # A new version must go through its deployment, which replaces the allocation anyway.
        is_current = same_version(alloc.job, job)
        return is_current and is_replaced_first(
            alloc, job, group, self._snapshot.node(alloc.node_id)
        )

    def _stop_unneeded_canaries(
        self, allocs: list[Allocation], updates: dict[str, int]
    ) -> list[Allocation]:
        """Stop canaries that will never be promoted; returns the others."""
        ids = reconcile_canaries.unneeded(self._rollout.old, self._rollout.current)
        for alloc in allocs:
            if alloc.id in ids and not terminal(alloc):
                self._stop(alloc, NOT_NEEDED)
                updates["stop"] += 1
        return [alloc for alloc in allocs if alloc.id not in ids] if ids else allocs

    def _further_canaries(
        self, number: int, canaries: CanarySet, group: TaskGroup, names: list[str]
    ) -> list[Placement]:
        """Return the canaries to place: replacements for failed ones first, then new ones."""
        replacements = canaries.failed[:number]
        return [
            Placement(name=alloc.name, group=group, previous=alloc, rescheduled=True, canary=True)
            for alloc in replacements
        ] + [
            Placement(name=name, group=group, canary=True)
            for name in [
                name for name in names if name not in {placement.name for placement in replacements}
            ][: number - len(replacements)]
        ]

    def _stop_gone(self, sets: AllocSets, updates: dict[str, int]) -> None:
        for alloc in sets.lost:
            is_node_lost = is_gone(self._snapshot.node(alloc.node_id))
            self._stop(alloc, LOST if is_node_lost else ABANDONED, client_status="lost")
        for alloc in sets.failed_now:
            self._stop(alloc, RESCHEDULED)
        for alloc in sets.reconnected:
            self._stop(alloc, RECONNECTED)
        updates["stop"] += len(sets.lost) + len(sets.failed_now) + len(sets.reconnected)

    def _delay_replacements(self, job: Job, sets: AllocSets) -> None:
        """Create follow-up evaluations that replace failed allocations after their delay."""
        self._result.stops += delay(
            sets.failed_later,
            lambda due_ns: self._follow_up(job, "alloc-reschedule", DELAYED_RESCHEDULING, due_ns),
        )

    def _mark_unknown(
        self, job: Job, group: TaskGroup, sets: AllocSets, updates: dict[str, int]
    ) -> list[Allocation]:
        """Mark unreachable allocations as unknown, and return those that keep their slots because they are not replaced."""
        rules = disconnect_rules(group)
        timeout = ""
        if sets.disconnecting and rules.lost_after_ns is not None:
            due = self._now_ns + rules.lost_after_ns
            timeout = self._follow_up(job, "max-disconnect-timeout", DISCONNECT_TIMEOUT, due).id
        marks = [(alloc, UNKNOWN) for alloc in sets.disconnecting]
        marks += [(alloc, UNREPLACED) for alloc in sets.awaited]
        for alloc, description in marks:
            self._result.stops.append(
                AllocStop(
                    alloc_id=alloc.id,
                    node_id=alloc.node_id,
                    desired_status="run",
                    description=description,
                    client_status="unknown",
                    followup_eval_id=timeout,
                )
            )
        updates["disconnect"] = len(marks)
        updates["ignore"] += len(sets.unknown)
        staying = [
            alloc for alloc in sets.disconnecting if not replaced_while_unknown(alloc, group)
        ]
        return staying + sets.awaited

    def _shrink(
        self,
        group: TaskGroup,
        count: int,
        kept: list[Allocation],
        migrating: list[Allocation],
        canaries: CanarySet,
        updates: dict[str, int],
    ) -> tuple[list[Allocation], list[Allocation]]:
        """Stop allocations beyond the count: those replaced by promoted canaries, then unhealthy ones, then idle workers, then the highest indexes.

        Canaries awaiting promotion are not counted or stopped. Instances with their own data go strictly by index.
        """
        unpromoted = canaries.present if canaries.canarying else []
        if unpromoted:
            kept = [alloc for alloc in kept if alloc.id not in canaries.ids]
        else:
            kept = self._stop_duplicates(kept, updates)
        excess = len(kept) + len(migrating) - count
        if excess <= 0:
            kept = sorted([*kept, *unpromoted], key=by_name)
            return kept, migrating
        promoted = set() if unpromoted else {alloc.name for alloc in canaries.present}
        replaced = {
            alloc.id for alloc in kept if alloc.name in promoted and alloc.id not in canaries.ids
        }
        moving = {alloc.id for alloc in migrating}
        seen: set[int] = set()
        duplicates: set[str] = set()
        for alloc in kept:
            index = alloc_index(alloc)
            if index in seen:
                duplicates.add(alloc.id)
            seen.add(index)
        unhealthy = self._unhealthy([*kept, *migrating])
        has_own_data = _has_own_data(group)

        def keep_priority(alloc: Allocation) -> tuple[int | str, ...]:
            status = alloc.deployment_status
            return (
                alloc.id not in replaced,
                not has_own_data or alloc_index(alloc) < count,
                alloc.client_status not in ("failed", "unknown"),
                alloc.id not in unhealthy,
                alloc.id not in moving,
                runs_workers(alloc.job) and self._snapshot.runs_at_worker(alloc.id) > 0,
                alloc_index(alloc) < count and alloc.id not in duplicates,
                status is None or status.healthy is not False,
                -alloc_index(alloc),
                alloc.id,
            )

        stopped = {
            alloc.id: alloc for alloc in sorted([*kept, *migrating], key=keep_priority)[:excess]
        }
        for alloc in stopped.values():
            self._stop(alloc, NOT_NEEDED)
        updates["stop"] += len(stopped)
        return (
            sorted([*(a for a in kept if a.id not in stopped), *unpromoted], key=by_name),
            [alloc for alloc in migrating if alloc.id not in stopped],
        )

    def _unhealthy(self, allocs: list[Allocation]) -> set[str]:
        job = self._job
        if job is None or job.type != "service":
            return set()
        return not_serving(allocs, self._snapshot.services_by_job(job.namespace, job.id))

    def _stop_duplicates(self, kept: list[Allocation], updates: dict[str, int]) -> list[Allocation]:
        """Stop allocations with duplicate names, which occur if a job changes after promotion but before the old one is stopped.

        Otherwise, a higher count would keep both. Batch allocations never run twice, and finished ones keep their
        names.
        """
        if self._job is None or self._job.type != "service":
            return kept
        best: dict[str, Allocation] = {}
        for alloc in sorted((a for a in kept if not terminal(a)), key=_recency):
            best[alloc.name] = alloc
        stay = [alloc for alloc in kept if terminal(alloc) or best[alloc.name] is alloc]
        for alloc in kept:
            if not terminal(alloc) and best[alloc.name] is not alloc:
                self._stop(alloc, NOT_NEEDED)
                updates["stop"] += 1
        return stay

    def _compare(
        self, job: Job, group: TaskGroup, kept: list[Allocation], waiting: set[str]
    ) -> tuple[list[Allocation], list[Allocation], list[Allocation]]:
        """Split allocations of other versions into unchanged, in-place updates, and replacements."""
        unchanged: list[Allocation] = []
        in_place: list[Allocation] = []
        destructive: list[Allocation] = []
        verdicts: dict[tuple[int, int], bool] = {}
        for alloc in kept:
            old = alloc.job
            if (
                old is None
                or same_version(old, job)
                or alloc.client_status == "unknown"
                or alloc.id in waiting
            ):
                unchanged.append(alloc)
                continue
            key = (old.create_index, old.version)
            replace = verdicts.get(key)
            if replace is None:
                replace = verdicts[key] = needs_replacement(old, job, group.name)
            if (replace and not self._can_resize(alloc)) or not self._can_stay(alloc, group):
                destructive.append(alloc)
            elif client_terminal(alloc):
                unchanged.append(alloc)
            else:
                in_place.append(alloc)
        return unchanged, in_place, destructive

    def _migrate(self, group: TaskGroup, migrating: list[Allocation], *, downgrade: bool) -> None:
        for alloc in migrating:
            self._stop(alloc, MIGRATING)
            transition = alloc.desired_transition
            if transition is not None and transition.migrate_disable_placement:
                continue
            is_batch = alloc.job is not None and alloc.job.type == "batch"
            if is_batch and group.on_interruption == interruptions.FAIL:
                continue
            self._result.placements.append(
                Placement(name=alloc.name, group=group, previous=alloc, downgrade=downgrade)
            )

    def _stop(self, alloc: Allocation, description: str, *, client_status: str = "") -> None:
        self._result.stops.append(
            AllocStop(
                alloc_id=alloc.id,
                node_id=alloc.node_id,
                description=description,
                client_status=client_status,
            )
        )

    def _follow_up(self, job: Job, trigger: str, description: str, due_ns: int) -> Evaluation:
        evaluation = follow_up(
            self._evaluation,
            trigger=trigger,
            description=description,
            wait_until=gotime.from_ns(due_ns),
            job_modify_index=job.modify_index,
            snapshot_index=self._snapshot.index,
            now_ns=self._now_ns,
            entropy=self._entropy,
        )
        self._result.follow_ups.append(evaluation)
        return evaluation


def _has_own_data(group: TaskGroup) -> bool:
    """Whether each instance has a volume or disk that belongs to its index."""
    disk = group.ephemeral_disk
    if disk is not None and (disk.sticky or disk.migrate):
        return True
    return any(request.per_alloc or request.sticky for request in (group.volumes or {}).values())


def _replace_exhausted(job: Job, group: TaskGroup, sets: AllocSets) -> None:
    """Replace failed allocations that are out of attempts when a new version would otherwise update them in place.

    They cannot be updated but would keep their slots, so the new deployment would wait for them forever.
    """
    given_up = {
        alloc.id: alloc
        for alloc in sets.kept
        if alloc.client_status == "failed"
        and alloc.job is not None
        and not next_reschedule(alloc, group.reschedule_policy).eligible
        and not needs_replacement(alloc.job, job, group.name)
    }
    sets.kept[:] = [alloc for alloc in sets.kept if alloc.id not in given_up]
    sets.failed_now.extend(given_up.values())


def _recency(alloc: Allocation) -> tuple[bool, bool, int, bool, int, str]:
    """The sort key for allocations with the same name. The last one is kept."""
    status = alloc.deployment_status
    return (
        alloc.client_status != "unknown",
        status is None or status.healthy is not False,
        alloc.job.version if alloc.job is not None else -1,
        alloc.client_status == "running",
        alloc.create_index,
        alloc.id,
    )
