"""Register services while they are reachable, and run their health checks."""

import asyncio
from collections.abc import Callable

from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookedTask, HookState, TaskHook
from nomadpy.agent.services.alloc_services import AllocServices
from nomadpy.agent.services.checks import Checks
from nomadpy.agent.services.mirror import ServiceMirror
from nomadpy.agent.services.registrations import ServiceReports
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.service import AllocCheckStatus
from nomadpy.runtime.clock import Clock

SETTLE_S = 0.5
"""How long restored tasks have to report that they are running before their services count as missing."""
_SETTLE_STEPS = 60
"""The maximum number of SETTLE_S waits for a running task that is slow to report."""
LEAVE_S = 5.0
"""How long a stop waits for the servers to acknowledge a deregistration."""
PROXIES_S = 0.5
"""How long a task with a proxied service keeps running after that, so that every node's proxy is updated."""


class NodeServices:
    """The services of all allocations on the node."""

    def __init__(
        self,
        reports: ServiceReports,
        checks: Checks,
        clock: Clock,
        host_ip: Callable[[], str],
        mirror: ServiceMirror | None = None,
    ) -> None:
        self.mirror = mirror
        self._reports = reports
        self._checks = checks
        self._clock = clock
        self._host_ip = host_ip
        self._allocs: dict[str, AllocServices] = {}

    def of(self, alloc: Allocation) -> AllocServices:
        """Return the services of an allocation on this node."""
        alloc_services = self._allocs.get(alloc.id)
        if alloc_services is None:
            alloc_services = self._allocs[alloc.id] = AllocServices(
                alloc, self._reports, self._checks, self._clock, self._host_ip, self.mirror
            )
        return alloc_services

    def forget(self, alloc_id: str) -> None:
        """Stop tracking a terminal allocation."""
        finished = self._allocs.pop(alloc_id, None)
        if finished is not None:
            finished.leave()

    async def withdraw(self) -> None:
        """Deregister every service, because the host is shutting down."""
        async with asyncio.TaskGroup() as group:
            for services in self._allocs.values():
                services.leave()
                group.create_task(_wait_for_deregistration(services), name="deregistration")

    def has_reported(self, alloc_id: str) -> bool:
        """See AllocServices.spoken."""
        return alloc_id in self._allocs and self._allocs[alloc_id].reported

    def statuses(self, alloc_id: str) -> dict[str, AllocCheckStatus]:
        """The results of an allocation's checks."""
        return self._allocs[alloc_id].statuses() if alloc_id in self._allocs else {}

    def may_probe(self, namespace: str, address: str, port: int) -> bool:
        """Whether a check of some running task in a namespace could connect to an address."""
        targets = (
            location
            for services in self._allocs.values()
            for location in services.places(namespace)
        )
        return self._checks.may_probe(targets, address, port)

    def unhealthy(self, alloc: Allocation) -> str:
        """The check that a deployment has to wait for, "" for none."""
        return self.of(alloc).unhealthy()

    def exhausted(self, alloc: Allocation) -> str:
        """Describe the check that fails the allocation's deployment, or return ""."""
        return self.of(alloc).exhausted()

    async def run(self) -> None:
        """Report services and run checks forever."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reports.run(), name="service reports")
            group.create_task(self._checks.run(), name="service checks")


class AllocServicesHook(AllocHook):
    """Registers group services, and deregisters all services when the allocation stops."""

    name = "services"

    def __init__(self, services: NodeServices) -> None:
        self._services = services

    async def run(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        services = self._services.of(subject.alloc)
        for _ in range(_SETTLE_STEPS if subject.resumed else 0):
            await asyncio.sleep(SETTLE_S)
            if not services.awaits_tasks:
                break
        while True:
            upcoming = subject.updates.upcoming
            services.alloc_runs(subject)
            await upcoming.wait()

    async def before_stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        services = self._services.of(subject.alloc)
        services.leave()
        await _wait_for_deregistration(services)

    async def stop(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._services.forget(subject.alloc.id)


class TaskServicesHook(TaskHook):
    """The services of a task."""

    name = "services"

    def __init__(self, services: NodeServices) -> None:
        self._services = services

    async def run(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        services = self._services.of(subject.alloc)
        services.task_begins(subject.task.name)
        while True:
            upcoming = subject.updates.upcoming
            if not services.task_runs(subject, await subject.environment()):
                return
            await upcoming.wait()

    async def before_stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        services = self._services.of(subject.alloc)
        services.task_drains(subject.task.name, deregister=subject.restarts_for_user)
        if not services.leaving:
            # Otherwise, the allocation hook has already waited.
            await _wait_for_deregistration(services)

    async def stop(self, subject: HookedTask, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        self._services.of(subject.alloc).task_exits(subject.task.name)


async def _wait_for_deregistration(services: AllocServices) -> None:
    try:
        async with asyncio.timeout(LEAVE_S):
            await services.until_known()
    except TimeoutError:
        # The servers are unreachable. They drop the registrations when the allocation stops or the node goes down.
        return
    if services.proxied:
        await asyncio.sleep(PROXIES_S)
