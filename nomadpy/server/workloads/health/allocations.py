"""Decide whether each of a job's allocations works, and describe the problem if it does not. Pure."""

from collections.abc import Iterable
from typing import Literal, NamedTuple

from msgspec.structs import replace

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState
from nomadpy.models.allocations.health_events import IMAGE_CHECK_FAILED, last_image_result
from nomadpy.models.allocations.outcome import Cause, end_of, has_timed_out
from nomadpy.models.allocations.start_status import has_pending_main_task
from nomadpy.models.allocations.task_failure import (
    failed_resize,
    failing_check,
    last_failure,
    missing_input,
)
from nomadpy.models.jobs.health import DEGRADED, DEPLOYING, FAILING, HEALTHY
from nomadpy.models.jobs.job import Job, TaskGroup, all_services
from nomadpy.models.jobs.service import UNVERIFIED, ServiceRegistration
from nomadpy.models.network.service_tags import gated_ports
from nomadpy.models.nodes.node import is_suspect
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.reconcile.updates import same_version
from nomadpy.server.workloads.deployments.waits import wait_phrase
from nomadpy.server.workloads.health import service_roles
from nomadpy.server.workloads.health.failing_dependencies import node_failures, unknown_state
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import NODES

STABLE_NS = 60_000_000_000
"""How long a task must run after a failure to count as recovered. Otherwise, a crash loop looks healthy between crashes."""
CHECK_GRACE_NS = 30_000_000_000
"""How long checks may fail after a task starts, if no deployment sets a deadline."""
WAITING_FOR_PORT = "waiting for port"
_STOP_SIGNALS = (2, 9, 15)
"""SIGINT, SIGKILL and SIGTERM."""


class Condition(NamedTuple):
    """One allocation's condition.

    kind: `waiting` needs an input that does not exist, `broken` is still allocated but does not work, and `dead` has ended
    without success. `suspect` is on a node that is not responding. `running` is whether its tasks are up right now.
    """

    kind: Literal["working", "starting", "waiting", "suspect", "broken", "dead", "finished"]
    running: bool = False
    cause: Cause | None = None


_SLOW_START_NS = 10 * SECOND
_WORKING = Condition("working", running=True)


class Inspector:
    """Inspects the allocations of one job. `recheck_ns` is when time alone could change a result, or 0."""

    def __init__(self, snapshot: Snapshot, job: Job, now_ns: int) -> None:
        self._snapshot = snapshot
        self._job = job
        self._now_ns = now_ns
        self.recheck_ns = 0
        self._has_suspects = bool(snapshot.rows(NODES).count("suspect", True))
        self.node_failures = node_failures(snapshot)
        self._services: dict[str, list[ServiceRegistration]] = {}
        self._tagged: list[ServiceRegistration] = []
        for stored in snapshot.services_by_job(job.namespace, job.id):
            # Its own checks pass, and its deployment reports what it is waiting for.
            row = replace(stored, status="") if stored.status == UNVERIFIED else stored
            if row.tags and not service_roles.TAGS.isdisjoint(row.tags):
                self._tagged.append(row)
            else:
                self._services.setdefault(row.alloc_id, []).append(row)

    def with_tagged_services(self, state: str, cause: Cause) -> tuple[str, Cause]:
        """Return the job's state after considering the services with a `nomadpy.health` tag."""
        if not self._tagged or state not in (HEALTHY, DEPLOYING, DEGRADED, FAILING):
            return state, cause
        has_started = any(map(self._is_established, self._tagged))
        if has_started and (text := service_roles.outage(self._snapshot, self._job, self._tagged)):
            if state in (DEGRADED, FAILING):
                # The other instances' checks soon fail too, and would hide the cause.
                why = service_roles.silent_node(self._snapshot, self._tagged) or cause.text
                return FAILING, cause._replace(text=f"{text}; {why}")
            return FAILING, Cause(text)
        if state == HEALTHY and (text := service_roles.warning(self._snapshot, self._tagged)):
            return DEGRADED, Cause(text)
        return state, cause

    def _is_established(self, row: ServiceRegistration) -> bool:
        alloc = self._snapshot.alloc(row.alloc_id)
        return alloc is not None and not self._awaits_verdict(alloc)

    def condition(self, alloc: Allocation, group: TaskGroup) -> Condition:
        """Return the condition of an allocation that the servers want to run."""
        status = alloc.client_status
        if status == "complete" and not has_timed_out(alloc):
            return Condition("finished")
        if status in ("complete", "failed", "lost"):
            return Condition("dead", cause=end_of(alloc))
        if status == "unknown":
            text = f'node "{alloc.node_name}" is disconnected'
            return Condition("broken", cause=Cause(text, alloc.modify_time, alloc.id))
        if self._has_suspects and (node := self._snapshot.node(alloc.node_id)) and is_suspect(node):
            since_ns = gotime.to_ns(node.events[-1].timestamp) if node.events else 0
            text = f'node "{alloc.node_name}" is not responding'
            return Condition("suspect", cause=Cause(text, since_ns, alloc.id))
        if self.node_failures and (cause := unknown_state(self.node_failures, alloc)):
            return Condition("broken", cause=cause)
        problem = self._task_condition(alloc, group) or self._inherited_condition(alloc)
        if problem is not None:
            return problem
        if status != "running" or has_pending_main_task(alloc, group):
            return Condition("starting", cause=self._slow_start(alloc))
        return self._check_condition(alloc, group)

    def _slow_start(self, alloc: Allocation) -> Cause | None:
        """Return what the allocation is waiting for, once it has been starting for a while."""
        if self._now_ns < (slow_ns := alloc.create_time + _SLOW_START_NS):
            self.recheck_ns = min(self.recheck_ns or slow_ns, slow_ns)
            return None
        return Cause(wait_phrase([alloc]), alloc.create_time, alloc.id)

    def _task_condition(self, alloc: Allocation, group: TaskGroup) -> Condition | None:
        recovering = None
        for name, state in sorted((alloc.task_states or {}).items()):
            if state.state == "running" and not state.restarts:
                continue
            if missing := missing_input(state):
                cause = Cause(f'task "{name}" {missing.text}', missing.time_ns, alloc.id, name)
                return Condition("waiting", cause=cause)
            if state.state == "dead" and not state.failed:
                continue
            failure = last_failure(state)
            if failure is None:
                continue
            cause = Cause(f'task "{name}" {failure.text}', failure.time_ns, alloc.id, name)
            if state.state == "running":
                if _was_stable(state, failure.time_ns) and (
                    _was_told_to_exit(state, failure.time_ns)
                    or self._passes_strict(alloc, group, name)
                ):
                    continue
                if not self._has_recovered(alloc, _first_start_ns(state, failure.time_ns)):
                    recovering = Condition("broken", running=True, cause=cause)
            elif state.failed or not _started_after(state, failure.time_ns):
                return Condition("broken", cause=cause)
        return recovering

    def _inherited_condition(self, alloc: Allocation) -> Condition | None:
        """A replacement for a failed allocation continues its crash loop until it proves otherwise."""
        if not alloc.previous_allocation or alloc.job is None:
            return None
        previous = self._snapshot.alloc(alloc.previous_allocation)
        if previous is None or previous.client_status != "failed":
            return None
        running = alloc.client_status == "running"
        began_ns = max(map(_first_start_ns, (alloc.task_states or {}).values()), default=0)
        if not same_version(previous.job, alloc.job) or (
            running and self._has_recovered(alloc, began_ns)
        ):
            return None
        return Condition("broken", running=running, cause=end_of(previous))

    def _check_condition(self, alloc: Allocation, group: TaskGroup) -> Condition:
        services = self._services.get(alloc.id, ())
        failing = next((row for row in services if row.status == "failure"), None)
        passing = not any(row.status for row in services)
        cause = None if failing is None else _failing_service(alloc, group, failing)
        # Events are rate limited, so services that pass again have the newer result.
        if (failing or not services) and (image := _failing_image(alloc, group)):
            passing, cause = False, image
        verdict = alloc.deployment_status
        if verdict is not None and verdict.healthy is False:
            decided_ns = gotime.to_ns(verdict.timestamp)
            improved = (
                started_ns(alloc) > decided_ns
                or (services and _check_types(group))
                or any(gated_ports(row.tags) for row in services)
                or any(map(last_image_result, (alloc.task_states or {}).values()))
            )
            if not (passing and improved):
                cause = _unhealthy(alloc, group, decided_ns, cause)
                return Condition("broken", running=True, cause=cause)
        if self._awaits_verdict(alloc):
            return _awaiting_check(_closed_ports(alloc, services) or cause)
        if passing:
            return _WORKING
        began_ns = started_ns(alloc)
        if cause is None or not (
            _healthy_after(alloc, began_ns) or self._has_passed(alloc, began_ns, CHECK_GRACE_NS)
        ):
            return _awaiting_check(_closed_ports(alloc, services) or cause)
        return Condition("broken", running=True, cause=cause)

    def _passes_strict(self, alloc: Allocation, group: TaskGroup, task: str) -> bool:
        """Strict checks and port gates start over with their task, so passing them shows that it works again."""
        rows = self._services.get(alloc.id)
        if not rows or any(row.status for row in rows):
            return False
        if any(gated_ports(row.tags) for row in rows):
            return True
        task_services = (member.services for member in group.tasks or () if member.name == task)
        return any(
            check.strict and check.task_name in ("", task)
            for services in (group.services, *task_services)
            for service in services or ()
            for check in service.checks or ()
        )

    def _awaits_verdict(self, alloc: Allocation) -> bool:
        verdict = alloc.deployment_status
        if not alloc.deployment_id or (verdict is not None and verdict.healthy is not None):
            return False
        deployment = self._snapshot.deployment(alloc.deployment_id)
        return deployment is not None and deployment.status in DEPLOYMENT_ACTIVE

    def _has_recovered(self, alloc: Allocation, started_ns: int) -> bool:
        return _healthy_after(alloc, started_ns) or self._has_passed(alloc, started_ns, STABLE_NS)

    def _has_passed(self, alloc: Allocation, started_ns: int, duration_ns: int) -> bool:
        # The client's clock may be ahead, but the task started before the servers heard about it.
        due_ns = min(started_ns, alloc.modify_time) + duration_ns
        if due_ns > self._now_ns:
            self.recheck_ns = min(self.recheck_ns or due_ns, due_ns)
        return due_ns <= self._now_ns


def started_ns(alloc: Allocation) -> int:
    """Return when the allocation's most recently started task started, or 0."""
    states = (alloc.task_states or {}).values()
    return max((gotime.to_ns(state.started_at) for state in states), default=0)


def _first_start_ns(state: TaskState, after_ns: int = 0) -> int:
    """Return when a task's recovery began. A later restart that was requested does not start it over."""
    starts = (event.time for event in state.events or () if event.type == "Started")
    return min((time for time in starts if time > after_ns), default=gotime.to_ns(state.started_at))


def _closed_ports(alloc: Allocation, services: Iterable[ServiceRegistration]) -> Cause | None:
    """Return the ports that a starting allocation may be waiting for."""
    closed, opened = set[int](), set[int]()
    for row in services:
        (closed if row.status else opened).update(gated_ports(row.tags))
    if not (ports := sorted(closed - opened)):
        return None
    text = f"{WAITING_FOR_PORT}{'s' if len(ports) > 1 else ''} {', '.join(map(str, ports))}"
    return Cause(text, alloc.modify_time, alloc.id)


def _started_after(state: TaskState, time_ns: int) -> bool:
    """Whether a pending task has run since its last failure, and is now being restarted for another reason."""
    return any(event.type == "Started" and event.time > time_ns for event in state.events or ())


def _was_stable(state: TaskState, failed_ns: int) -> bool:
    """Whether the run that failed had lasted long enough not to be part of a crash loop."""
    starts = (event.time for event in state.events or () if event.type == "Started")
    started_ns = max((time for time in starts if time <= failed_ns), default=failed_ns)
    return failed_ns - started_ns >= STABLE_NS


def _was_told_to_exit(state: TaskState, failed_ns: int) -> bool:
    """Whether a failure looks like the result of `docker restart` or `kill`, and not like a crash."""
    exits = [
        event
        for event in state.events or ()
        if event.type == "Terminated" and event.time == failed_ns
    ]
    if not exits or (exits[-1].details or {}).get("oom_killed") == "true":
        return False
    return exits[-1].signal in _STOP_SIGNALS or not (exits[-1].signal or exits[-1].exit_code)


def _healthy_after(alloc: Allocation, time_ns: int) -> bool:
    verdict = alloc.deployment_status
    return bool(verdict and verdict.healthy and gotime.to_ns(verdict.timestamp) >= time_ns)


def _check_types(group: TaskGroup) -> list[str]:
    return [check.type for service in all_services(group) for check in service.checks or ()]


def _events(alloc: Allocation) -> list[tuple[str, TaskEvent]]:
    """Return the events of the running tasks, newest first."""
    events = [
        (name, event)
        for name, state in sorted((alloc.task_states or {}).items())
        if state.state == "running"
        for event in state.events or ()
    ]
    return sorted(events, key=lambda pair: -pair[1].time)


def _awaiting_check(cause: Cause | None) -> Condition:
    """It is normal for a check to fail while its task is starting."""
    if cause is not None:
        cause = cause._replace(text=cause.text.replace('" is failing', '" is not passing yet', 1))
    return Condition("starting", running=True, cause=cause)


def _failing_image(alloc: Allocation, group: TaskGroup) -> Cause | None:
    if group.update is not None and group.update.health_check != "checks":
        return None
    for task, state in (alloc.task_states or {}).items():
        event = last_image_result(state) if state.state == "running" else None
        if event is not None and event.driver_message.startswith(IMAGE_CHECK_FAILED):
            text = f'the image health check of task "{task}" is failing'
            return Cause(text, event.time, alloc.id, task)
    return None


def _failing_service(alloc: Allocation, group: TaskGroup, row: ServiceRegistration) -> Cause:
    types, events = _check_types(group), _events(alloc)
    task = events[0][0] if events else ""
    if not types and (ports := gated_ports(row.tags)):
        text = f"port {min(ports)} does not accept connections"
        return Cause(text, alloc.modify_time, alloc.id, task)
    # Clients report each check only once, so with several checks the event may be about one that has recovered.
    for _, event in events if len(types) == 1 else ():
        if text := failing_check(event, with_result="script" not in types):
            return Cause(text, event.time, alloc.id, task)
    text = f'a health check of service "{row.service_name}" is failing'
    return Cause(text, alloc.modify_time, alloc.id, task)


def _unhealthy(alloc: Allocation, group: TaskGroup, decided_ns: int, check: Cause | None) -> Cause:
    """Return why a deployment rejected the allocation. `check` is a check that fails now, if there is one."""
    for task, event in _events(alloc):
        if event.type != "Alloc Unhealthy":
            continue
        if text := failing_check(event, with_result="script" not in _check_types(group)):
            return Cause(text, decided_ns, alloc.id, task)
        if text := failed_resize(event):
            return Cause(text, decided_ns, alloc.id, task)
        text = f'task "{task}" did not become healthy before healthy_deadline'
        return check or Cause(text, decided_ns, alloc.id, task)
    return check or Cause("allocation was marked unhealthy", decided_ns, alloc.id)
