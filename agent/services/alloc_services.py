"""Track which of an allocation's services are registered and which checks are running.

A task service is registered while its task runs. A group service is registered once all main tasks have started, or
earlier if a prestart task may be waiting for it. Both are deregistered when the allocation starts to stop, so
traffic drains before the tasks exit. A group service also gets no traffic while a task that serves it is being restarted.
"""

import asyncio
import functools
from collections.abc import Callable, Iterator

import msgspec

from nomadpy.agent import task_env
from nomadpy.agent.drivers.base import BuiltInHealth
from nomadpy.agent.hooks.base import HookedAlloc, HookedTask
from nomadpy.agent.services.addresses import AddressError, Place
from nomadpy.agent.services.check_rules import (
    CheckSpec,
    Outcome,
    Record,
    consul_state,
    spec_of,
    with_startup,
)
from nomadpy.agent.services.checks import Check, Checks
from nomadpy.agent.services.image_checks import image_outcome, image_spec, uses_image_checks
from nomadpy.agent.services.mirror import MirroredService, ServiceMirror
from nomadpy.agent.services.port_gates import OPTIONAL_WAIT_S, gate_checks
from nomadpy.agent.services.probes import RunScript
from nomadpy.agent.services.registrations import (
    ServiceReports,
    registration_of,
    with_checks,
    with_status,
)
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.request_grace import is_proxied
from nomadpy.models.jobs.service import AllocCheckStatus, ReportedService, Service
from nomadpy.models.network.service_tags import FAILOVER_TAG
from nomadpy.runtime.clock import Clock
lazy from nomadpy.agent.services.listeners import describe_listeners, listeners_of


class Running(msgspec.Struct, frozen=True):
    """A running task and its environment. started_s: when it started, in monotonic time."""

    task: HookedTask
    environment: TaskEnvironment
    started_s: float = 0.0
    has_image_check: bool = False


class AllocServices:
    """Receives lifecycle events from hooks, and updates the node's service reports and checks."""

    def __init__(
        self,
        alloc: Allocation,
        reports: ServiceReports,
        checks: Checks,
        clock: Clock,
        host_ip: Callable[[], str],
        mirror: ServiceMirror | None = None,
    ) -> None:
        self._mirror = mirror
        self._alloc = alloc
        self._reports = reports
        self._all = checks
        self._clock = clock
        self._host_ip = host_ip
        self._subject: HookedAlloc | None = None
        self._tasks: dict[str, Running] = {}
        # Includes stopped tasks, because a group service stays registered while a task restarts.
        self._seen: dict[str, Running] = {}
        self._rows: dict[str, tuple[ReportedService, list[str]]] = {}
        self._blocks: dict[str, tuple[Service, str]] = {}
        self._checks: dict[str, Check] = {}
        self._missing: list[str] = []
        self._created_s = clock.monotonic()
        self._beginning: set[str] = set()
        self._stopping: set[str] = set()
        # Tasks that are being restarted, and whether their group services were deregistered for that.
        self._restarting: dict[str, bool] = {}
        self._deregistered: set[str] = set()
        self._logged: set[str] = set()
        self._has_restarted = False
        self.leaving = False

    @property
    def reported(self) -> bool:
        """Whether the services have been reported, so that a missing one has really stopped."""
        return self._subject is not None

    @property
    def awaits_tasks(self) -> bool:
        """Whether a running task has yet to provide the environment that its services need."""
        return bool(self._beginning)

    @property
    def proxied(self) -> bool:
        """Whether node proxies route connections to this allocation."""
        return any(is_proxied(service) for _, service in self._services())

    # -- lifecycle events --------------------------------------------------------------------------

    def alloc_runs(self, subject: HookedAlloc) -> None:
        """The allocation was prepared, or its definition changed."""
        is_first, self._subject = self._subject is None, subject
        self._refresh(is_resuming=is_first and subject.resumed)

    def task_begins(self, name: str) -> None:
        """A task has started; `task_runs` follows."""
        self._beginning.add(name)
        self._stopping.discard(name)
        for check in self._checks.values():
            if name in self._covered(check.spec.task):
                check.start_over(self._clock.monotonic())

    def task_runs(self, task: HookedTask, environment: TaskEnvironment) -> bool:
        """Record a running task's definition. Returns False if it is about to stop."""
        name = task.task.name
        self._beginning.discard(name)
        if self.leaving or name in self._stopping:
            return False
        if name not in self._tasks:
            self._drop_checks(name, only_strict=not self._restarting.pop(name, False))
        uptime_s = max(0, self._clock.now_ns() - gotime.to_ns(task.started_at)) / 1e9
        self._tasks[name] = self._seen[name] = Running(
            task, environment, self._clock.monotonic() - uptime_s, task.built_in_health is not None
        )
        self._refresh()
        return True

    def task_drains(self, name: str, *, deregister: bool) -> None:
        """A task is about to be signaled, so the group services that it serves are pending until it runs again.

        deregister: also remove them until it exits. A restart by a template must not, because templates that list the service
        would then restart their own tasks without end.
        """
        if name in self._tasks:
            self._reports.release(self._alloc.id)
        self._restarting[name] = deregister
        if deregister:
            self._deregistered.add(name)
        self.task_leaves(name)

    def task_exits(self, name: str) -> None:
        """A task has exited. Its group services are listed again, because its next start may depend on them."""
        self.task_leaves(name)
        if name in self._deregistered:
            self._deregistered.remove(name)
            self._refresh()

    def task_leaves(self, name: str) -> None:
        """A task is about to stop or has exited."""
        self._beginning.discard(name)
        self._stopping.add(name)
        if self._tasks.pop(name, None) is not None:
            self._has_restarted = True
            self._drop_checks(name, only_strict=True)
            self._refresh()

    def _drop_checks(self, name: str, *, only_strict: bool) -> None:
        """Discard results that apply to one run of a task. The next refresh starts the checks over."""
        for identity, check in list(self._checks.items()):
            # One that has not passed since the restart would otherwise wait out its interval.
            is_stale = not only_strict and check.record.status != "success"
            if (check.spec.definition.strict or is_stale) and name in self._covered(
                check.spec.task
            ):
                check.wanted = False
                del self._checks[identity]

    def leave(self) -> None:
        """Deregister all services and stop their checks, because the allocation is about to stop."""
        self.leaving = True
        self._refresh()

    async def until_known(self) -> None:
        """Wait until the servers acknowledge the latest report, and an external Consul has deregistered what was removed."""
        if self._mirror is not None:
            await self._mirror.until_removed(self._alloc.id)
        await self._reports.until_known(self._alloc.id)

    # -- queries -----------------------------------------------------------------------------------

    def places(self, namespace: str) -> list[Place]:
        """Return the addresses of the running tasks, if the allocation is in this namespace."""
        if self._alloc.namespace != namespace:
            return []
        return [self._place(running.task) for running in self._tasks.values()]

    def statuses(self) -> dict[str, AllocCheckStatus]:
        """Return the latest result of each check, by ID."""
        return {check.spec.id: check.shown() for check in self._checks.values()}

    def unhealthy(self) -> str:
        """Describes a check that a deployment has to wait for; "" when there is none."""
        if self._subject is None:
            self._missing = [
                name
                for owner, service in self._services()
                for name in self._awaited(owner, service)
            ]
        if self._missing:
            return f'"{self._missing[0]}"'
        # Deployments get image health from the driver, because a task need not have a service.
        declared = (check for check in self._checks.values() if not check.spec.from_image)
        failing = next((check.described() for check in declared if not check.healthy), "")
        return failing or (self._mirror.awaited(self._alloc.id) if self._mirror else "")

    def exhausted(self) -> str:
        """Describe a check with `fail_deployment` that has used up its retries, or return ""."""
        return next((check.exhausted for check in self._checks.values() if check.exhausted), "")

    # -- internals ---------------------------------------------------------------------------------

    def _services(self) -> Iterator[tuple[str, Service]]:
        """Every service with its task, "" for those of the group."""
        alloc = self._subject.alloc if self._subject is not None else self._alloc
        group = task_env.group_of(alloc)
        for service in group.services or ():
            yield "", service
        for task in group.tasks or ():
            for service in task.services or ():
                yield task.name, service

    def _awaited(self, owner: str, service: Service) -> list[str]:
        """Names of checks that cannot have passed because their service is not registered, except for short-lived tasks."""
        for task in task_env.group_of(self._alloc).tasks or ():
            if task.name == owner and task.lifecycle is not None and not task.lifecycle.sidecar:
                return []
        checks = service.checks or [gate for gate, _ in gate_checks(service)]
        return [check.name for check in checks if check.on_update != "ignore"]

    def _refresh(self, *, is_resuming: bool = False) -> None:
        subject = self._subject
        if subject is None:
            return
        self._missing = []
        self._blocks = {}
        rows: dict[str, tuple[ReportedService, list[str]]] = {}
        desired: dict[str, tuple[CheckSpec, Place, str]] = {}
        for owner, service in [] if self.leaving else self._services():
            running = self._running(subject, owner, service)
            if running is None:
                self._missing += self._awaited(owner, service)
                continue
            location = self._place(running.task)
            label = owner or f"group-{subject.alloc.task_group}"
            environment = running.environment
            if not owner:
                environment = task_env.in_group_scope(subject.alloc, environment)
            try:
                row = registration_of(subject.alloc, label, service, environment, location)
            except AddressError as error:
                self._log_once(
                    subject, f"failed to register service {service.name!r}: {error.message}"
                )
                self._missing += self._awaited(owner, service)
                continue
            specs = [
                spec_of(
                    subject.alloc,
                    owner,
                    service,
                    check,
                    environment,
                    location,
                    self._seen.get(check.task_name, running).environment,
                )
                for check in service.checks or ()
            ]
            tasks = task_env.group_of(subject.alloc).tasks or ()
            specs = [with_startup(spec, tasks) for spec in specs]
            specs += [
                image_spec(subject.alloc, service, row, name)
                for name in self._image_checked(subject.alloc, owner or service.task_name)
            ]
            for gate, is_required in () if specs else gate_checks(service):
                spec = spec_of(subject.alloc, owner, service, gate, environment, location)
                specs.append(
                    msgspec.structs.replace(spec, gate="required" if is_required else "optional")
                )
            desired.update((spec.id, (spec, location, owner)) for spec in specs)
            rows[row.id] = (row, [spec.id for spec in specs])
            self._blocks[row.id] = (service, owner)
        self._rows = rows
        self._check(subject, desired, is_resuming=is_resuming)
        self._report()

    def _running(self, subject: HookedAlloc, owner: str, service: Service) -> Running | None:
        """Return the task that provides the service's environment, or None while it should not be registered."""
        if owner:
            return self._tasks.get(owner)
        if self._deregistered and not self._deregistered.isdisjoint(self._serving_tasks(service)):
            return None
        tasks = task_env.group_of(subject.alloc).tasks or ()
        main = [task.name for task in tasks if task.lifecycle is None]
        if not self._seen.keys() >= set(main) and not self._is_early(subject, service):
            return None
        names = (service.task_name, *main, *self._seen)
        return next((self._seen[name] for name in names if name in self._seen), None)

    def _serving_tasks(self, service: Service) -> list[str]:
        """The tasks behind a group service: the containers that publish its port, or else those that its checks would cover."""
        publishers = [
            task.name
            for task in task_env.group_of(self._alloc).tasks or ()
            if isinstance(ports := (task.config or {}).get("ports"), list)
            and service.port_label in ports
        ]
        return publishers or self._covered(service.task_name)

    def _awaits_restart(self, service: Service, owner: str) -> bool:
        if owner or self._restarting.keys().isdisjoint(self._serving_tasks(service)):
            return False
        # A prestart task that runs again may be waiting for the service.
        return not any(
            (lifecycle := running.task.task.lifecycle)
            and lifecycle.hook == "prestart"
            and not lifecycle.sidecar
            for running in self._tasks.values()
        )

    def _is_early(self, subject: HookedAlloc, service: Service) -> bool:
        """Whether a group service is registered before all main tasks have started."""
        if subject.resumed:
            return True
        tasks = task_env.group_of(subject.alloc).tasks or ()
        prestart = {
            task.name: task.lifecycle.sidecar
            for task in tasks
            if task.lifecycle is not None and task.lifecycle.hook == "prestart"
        }
        if service.task_name:
            return service.task_name in self._seen
        # A sidecar may be what serves it, and the main tasks do not start while another prestart task waits for it.
        return not all(prestart.values()) and any(prestart.get(name) for name in self._seen)

    def _covered(self, name: str) -> list[str]:
        """The tasks that a check covers: the one it names, unless that is short-lived, or else the main tasks."""
        tasks = task_env.group_of(self._alloc).tasks or ()
        if any(
            task.name == name and (task.lifecycle is None or task.lifecycle.sidecar)
            for task in tasks
        ):
            return [name]
        return [task.name for task in tasks if task.lifecycle is None or task.name == name]

    def _has_target(self, name: str) -> bool:
        return any(task in self._tasks for task in self._covered(name))

    def _started_s(self, name: str) -> float:
        seen = (self._seen[task] for task in self._covered(name) if task in self._seen)
        return max((running.started_s for running in seen), default=0.0)

    def _image_checked(self, alloc: Allocation, task: str) -> list[str]:
        """Return the tasks whose HEALTHCHECK applies to a service of this task, or of the group for ""."""
        names = [name for name, running in self._seen.items() if running.has_image_check]
        if not names or not uses_image_checks(alloc):
            return []
        return [name for name in ([task] if task else self._covered("")) if name in names]

    def _image_outcome(self, spec: CheckSpec) -> Outcome:
        running = self._tasks.get(spec.task)
        health = running.task.built_in_health if running else BuiltInHealth("starting")
        return image_outcome(spec, health)

    def _first_record(self, spec: CheckSpec) -> Record:
        record = self._all.first(spec)
        if spec.gate and self._was_serving(spec.task):
            return msgspec.structs.replace(record, status="success")
        if spec.is_startup and self._has_outlived(spec):
            return msgspec.structs.replace(record, status="success")
        if not spec.from_image:
            return record
        outcome = self._image_outcome(spec)
        return msgspec.structs.replace(record, status=outcome.status, outcome=outcome)

    def _has_outlived(self, startup: CheckSpec) -> bool:
        """Whether a task has passed its startup check before an agent restart, or else would have been restarted."""
        uptime_s = self._clock.monotonic() - self._started_s(startup.task)
        return self._has_target(startup.task) and uptime_s > startup.time_to_fail_s

    def _awaits_startup(self, spec: CheckSpec) -> bool:
        return not spec.is_startup and any(
            check.spec.is_startup and check.spec.task == spec.task and not check.has_passed
            for check in self._checks.values()
        )

    def _was_serving(self, task: str) -> bool:
        """A running task keeps its traffic until the first probe after an agent restart or an in-place update."""
        is_resumed = self._subject is not None and self._subject.resumed and not self._has_restarted
        is_old = self._clock.monotonic() - self._started_s(task) > OPTIONAL_WAIT_S
        return self._has_target(task) and (is_resumed or is_old)

    def _place(self, task: HookedTask) -> Place:
        return place_of(task, self._host_ip())

    def _check(
        self,
        subject: HookedAlloc,
        desired: dict[str, tuple[CheckSpec, Place, str]],
        *,
        is_resuming: bool,
    ) -> None:
        for identity, check in list(self._checks.items()):
            if identity not in desired or desired[identity][0] != check.spec:
                check.wanted = False
                del self._checks[identity]
        new = {
            identity: Check(
                spec,
                location,
                record=self._first_record(spec),
                began_s=self._clock.monotonic(),
                script=functools.partial(self._script, spec.task),
                changed=self._changed,
                restart=functools.partial(self._restart, spec.task),
                has_target=functools.partial(self._has_target, spec.task),
                started_s=functools.partial(self._started_s, spec.task),
                read=functools.partial(self._image_outcome, spec) if spec.from_image else None,
                may_respond=lambda: bool(self._tasks),
                is_held=functools.partial(self._awaits_startup, spec),
                diagnose=self._describe_listeners,
                namespace=subject.alloc.namespace,
                pauses=lambda: [running.task.pause for running in self._tasks.values()],
            )
            for identity, (spec, location, _) in desired.items()
            if identity not in self._checks
        }
        self._checks.update(new)
        for check in new.values():
            check.has_passed = check.spec.is_startup and check.record.status == "success"
        for check in new.values() if is_resuming else ():
            check.is_resuming = check.has_target() and check.started_s() < self._created_s
        self._all.start(new.values(), spread=is_resuming and not self._has_restarted)

    def _changed(self) -> None:
        """Handle a status change or a persistent failure, which is reported once because it can stall a deployment."""
        for identity, check in self._checks.items():
            if check.failure_lasts and not check.spec.from_image and self._subject is not None:
                is_starting = not (check.has_passed or self._subject.resumed)
                state = "has not passed yet" if is_starting else "is failing"
                key = f"{identity} {state} {check.diagnosis if is_starting else ''}"
                self._log_once(self._subject, f"Check {check.described()} {state}", key)
            elif self._subject is not None and self._has_recovered(identity, check):
                message = f'Check "{check.spec.definition.name}" passes again'
                self._log_once(self._subject, message, f"{identity} passes")
        for row, ids in self._rows.values():
            # Each failure of such a check is another failover, which needs its own event.
            for identity in ids if FAILOVER_TAG in (row.tags or ()) else ():
                if identity in self._checks and self._checks[identity].record.status == "success":
                    self._logged.discard(f"{identity} is failing ")
        self._report()

    def _has_recovered(self, identity: str, check: Check) -> bool:
        return check.record.status == "success" and f"{identity} is failing " in self._logged

    async def _describe_listeners(self, check: Check) -> str:
        """Return "" unless the sockets of every task that may serve the check are known."""
        # Any task in the group's network may serve it, including a sidecar.
        named = None if check.place.inside else self._tasks.get(check.spec.task)
        tasks = [running.task for running in ([named] if named else self._tasks.values())]
        listeners, place = [], check.place
        for task in tasks:
            if not (pids := await task.process_ids()):
                return ""
            has_own_network = bool(task.network and task.network.ip)
            sockets = await asyncio.to_thread(listeners_of, pids, has_own_network=has_own_network)
            if sockets is None:
                return ""
            listeners += sockets
        if len(tasks) > 1 and not place.inside:
            return describe_listeners(listeners, None, check.spec.port)
        return describe_listeners(listeners, place, check.spec.port) if tasks else ""

    def _report(self) -> None:
        reported = []
        for row, ids in self._rows.values():
            checks = [self._checks[check_id] for check_id in ids if check_id in self._checks]
            states = [consul_state(check.spec, check.record) for check in checks]
            statuses: list[str] = [check.record.status for check in checks]
            if self._restarting and self._awaits_restart(*self._blocks[row.id]):
                statuses.append("pending")
            reported.append(with_checks(with_status(row, statuses), states))
        is_resuming = any(check.is_resuming for check in self._checks.values())
        self._reports.put(self._alloc.id, reported, is_resuming=is_resuming)
        if self._subject is not None:
            if self._mirror is not None:
                self._mirror.put(self._subject, list(self._mirrored()))
            self._subject.look_again()

    def _mirrored(self) -> Iterator[MirroredService]:
        for row, ids in self._rows.values():
            if row.provider == "consul":
                checks = [self._checks[check_id] for check_id in ids if check_id in self._checks]
                local = [check for check in checks if not self._all.is_reachable_from_host(check)]
                yield MirroredService(row, *self._blocks[row.id], checks, local)

    def _script(self, name: str) -> RunScript | None:
        running = self._tasks.get(name)
        return None if running is None else running.task.exec

    def _restart(self, name: str, reason: str) -> None:
        """Restart the task that a check names. If it names none, restart all tasks, since any may be the cause."""
        for running in [self._tasks[name]] if name in self._tasks else list(self._tasks.values()):
            running.task.restart(reason, failed=True)

    def _log_once(self, subject: HookedAlloc, message: str, dedup_key: str = "") -> None:
        """The deduplication key defaults to the message."""
        if (dedup_key or message) not in self._logged:
            self._logged.add(dedup_key or message)
            subject.say(message)


def place_of(task: HookedTask, host_ip: str) -> Place:
    """Return a task's networks and ports."""
    network = task.alloc_network
    return Place(
        host_ip=host_ip,
        ports=task_env.ports_of(task.alloc, task.task.name),
        driver=task.network,
        network=network.status if network is not None else None,
        inside=network.namespace if network is not None else "",
    )
