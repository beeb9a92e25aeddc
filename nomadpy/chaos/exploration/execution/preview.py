"""The preview as an exploration sees it: its allocations and addresses, and the ways to disturb and repair it."""

import contextlib
import threading
from collections.abc import Iterable, Iterator, Mapping

from nomadpy.api_client import faults
from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.views import views
from nomadpy.chaos.application import DeployedApplication
from nomadpy.chaos.sandbox import NO_PREVIEW_DISKS
from nomadpy.chaos.services import Service, allocations, is_running
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.allocations.task_failure import last_failure
from nomadpy.models.faults import LONGEST_S, VOLUME_FULL, JobAddress, ServiceFaultSpec
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.jobs import job_tasks

_POLL_S = 0.25
_REQUEST_S = 60.0
_CLOCK = SystemClock()


class Preview:
    """Its methods block, apart from the two that look up addresses, and raise CliError.

    outside: the host name of each outside address that has one. halt: ends any wait when it is set.
    """

    def __init__(self, application: DeployedApplication, outside: Mapping[str, str]) -> None:
        self._outside = dict(outside)
        self._known_exits: set[tuple[str, str, int]] = set()
        self.client = application.services.client
        self.halt = threading.Event()
        self.switch_to(application)

    def switch_to(self, application: DeployedApplication) -> None:
        """Use another deployment of the same project from now on."""
        self._application = application
        self._services = application.services.by_name
        self._names: dict[tuple[str, int], str] = {}

    def new_crashes(self) -> dict[str, str]:
        """Return each service whose process has failed since the last call, and how, such as "exited with code 1"."""
        names = {service.job.id: name for name, service in self._services.items()}
        query = {"filter": " or ".join(f'JobID == "{job_id}"' for job_id in names)}
        with self._connection() as client:
            rows = client.get("/v1/allocations", query, doing="listing allocations")
        crashes = {}
        for alloc in views(AllocationListStub, rows):
            for task, state in (alloc.task_states or {}).items():
                failure = last_failure(state)
                if failure is None or (alloc.id, task, failure.time_ns) in self._known_exits:
                    continue
                self._known_exits.add((alloc.id, task, failure.time_ns))
                # A worker may exit on purpose after a number of jobs.
                if failure.ran and not failure.text.startswith("exited with code 0"):
                    crashes[names[alloc.job_id]] = failure.text
        return crashes

    def refresh(self) -> dict[str, str]:
        """Read the services' addresses again, and return the service of each running allocation that has a network."""
        running, names = {}, {}
        with self._connection() as client:
            for service in filter(_has_network, self._services.values()):
                allocs = filter(is_running, allocations(client, service))
                running.update({alloc.id: service.name for alloc in allocs})
                path = f"/v1/faults/addresses/{escaped(service.job.id)}"
                for entry in views(JobAddress, client.get(path, doing="listing addresses")):
                    names[entry.address, entry.port] = service.name
            if self._application.probes:
                self._application.probes.refresh(client)
        self._names = names
        return running

    def name_of(self, address: str, port: int) -> str:
        """Return the service at an address, or else its HOST:PORT."""
        if service := self._names.get((address, port)) or self._names.get((address, 0)):
            return service
        host = self._outside.get(address) or (f"[{address}]" if ":" in address else address)
        return f"{host}:{port}"

    def addresses_like(self, address: str, callee: str) -> frozenset[str]:
        """Return every address of the callee that was once reached at `address`."""
        own = (known for (known, _), service in self._names.items() if service == callee)
        host = self._outside.get(address)
        aliases = (known for known, name in self._outside.items() if name == host)
        return frozenset((address, *own, *aliases))

    def await_health(self, timeout_s: float) -> str:
        """Wait until every service works. Return the problem that remains, or ""."""
        deadline_s = _CLOCK.monotonic() + timeout_s
        with self._connection() as client:
            while unhealthy := self._application.health.observe(client).unhealthy:
                if _CLOCK.monotonic() > deadline_s or self.halt.wait(_POLL_S):
                    return "; ".join(f"{name}: {reason}" for name, reason in unhealthy.items())
        return ""

    def kill(self, name: str, alloc_id: str) -> None:
        """Send SIGKILL to the tasks of a service's allocation, and start them again without a delay."""
        with self._connection() as client:
            allocs = allocations(client, self._services[name])
            before = {a.id: (name, _restart_counts(a)) for a in allocs if a.id == alloc_id}
            _send_sigkill(client, alloc_id)
            self._await_restarts(client, before)

    def restart(self, names: Iterable[str]) -> None:
        """Restart services without their grace periods or restart delays, and replace those that have failed."""
        with self._connection() as client:
            before, failed = {}, []
            for name in names:
                service = self._services[name]
                allocs = list(filter(_is_live, allocations(client, service)))
                if len(allocs) < service.replicas:
                    failed.append(name)
                    continue
                for alloc in allocs:
                    before[alloc.id] = name, _restart_counts(alloc)
                    if _restart_counts(alloc):
                        _request_restart(client, alloc.id, all_tasks=False)
                        _send_sigkill(client, alloc.id)
            self._await_restarts(client, before)
        if failed and (error := self._application.repair(failed, self.halt)):
            raise CliError(error)

    def _await_restarts(
        self, client: Client, before: Mapping[str, tuple[str, Mapping[str, int]]]
    ) -> None:
        """before: each allocation's service, and the restart counts of the tasks that were running."""
        pending, hurried = set(before), set[str]()
        deadline_s = _CLOCK.monotonic() + _REQUEST_S
        while pending and _CLOCK.monotonic() < deadline_s and not self.halt.wait(_POLL_S):
            names = {before[alloc_id][0] for alloc_id in pending}
            allocs = [a for name in names for a in allocations(client, self._services[name])]
            for alloc in (alloc for alloc in allocs if alloc.id in pending):
                if not _is_live(alloc) or _has_restarted(alloc, before[alloc.id][1]):
                    pending.remove(alloc.id)
                elif _is_backing_off(alloc) and alloc.id not in hurried:
                    hurried.add(alloc.id)
                    _request_restart(client, alloc.id, all_tasks=True)

    def volume_obstacles(self) -> dict[str, str]:
        """Return each service that writes to a volume, and why that cannot be filled, or ""."""
        writers = list(filter(_writes_to_volume, self._services.values()))
        sandbox = self._application.services.sandbox
        if not (sandbox and sandbox.fills_disks):
            return {service.name: NO_PREVIEW_DISKS for service in writers}
        obstacles = {}
        with self._connection() as client:
            for service in writers:
                try:
                    faults.check(client, _volume_full(service))
                    obstacles[service.name] = ""
                except ApiError as error:
                    if error.code != 400:
                        raise
                    obstacles[service.name] = str(error)
        return obstacles

    @contextlib.contextmanager
    def _connection(self) -> Iterator[Client]:
        with contextlib.closing(Client(self.client.settings, answer_s=_REQUEST_S)) as client:
            yield client

    def fill_volumes(self, name: str) -> str:
        """Fill a service's volumes, and return the fault's ID."""
        with self._connection() as client:
            return faults.start(client, _volume_full(self._services[name])).id

    def stop_fault(self, fault_id: str) -> None:
        """Undo a fault."""
        with self._connection() as client:
            faults.stop(client, fault_id)


def _volume_full(service: Service) -> ServiceFaultSpec:
    return ServiceFaultSpec(fault=VOLUME_FULL, job=service.job.id, duration=int(LONGEST_S * SECOND))


def _send_sigkill(client: Client, alloc_id: str) -> None:
    _order(client, f"/v1/client/allocation/{alloc_id}/signal", {"Signal": "SIGKILL"})


def _request_restart(client: Client, alloc_id: str, *, all_tasks: bool) -> None:
    _order(client, f"/v1/client/allocation/{alloc_id}/restart", {"AllTasks": all_tasks})


def _order(client: Client, path: str, body: Mapping[str, object]) -> None:
    try:
        client.put(path, body, doing="restarting a service")
    except ApiError as error:
        # The task may have exited in the meantime.
        if error.code in (401, 403):
            raise


def _is_live(alloc: AllocationListStub) -> bool:
    return alloc.desired_status == "run" and alloc.client_status in ("pending", "running")


def _restart_counts(alloc: AllocationListStub) -> dict[str, int]:
    states = (alloc.task_states or {}).items()
    return {task: state.restarts for task, state in states if state.state == "running"}


def _has_restarted(alloc: AllocationListStub, before: Mapping[str, int]) -> bool:
    now = _restart_counts(alloc)
    return bool(now) and all(now.get(task, 0) > count for task, count in before.items())


def _is_backing_off(alloc: AllocationListStub) -> bool:
    last_events = (state.events[-1] for state in (alloc.task_states or {}).values() if state.events)
    return any(event.type == "Restarting" and event.start_delay for event in last_events)


def _has_network(service: Service) -> bool:
    modes = [
        network.mode for group in service.job.task_groups or () for network in group.networks or ()
    ]
    modes += [str((task.config or {}).get("network_mode")) for _, task in job_tasks(service.job)]
    return "none" not in modes


def _writes_to_volume(service: Service) -> bool:
    mounts = (mount for _, task in job_tasks(service.job) for mount in task.volume_mounts or ())
    return any(not mount.read_only for mount in mounts)
