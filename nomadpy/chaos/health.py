"""Watch the health and the task events of the services under test."""

from collections.abc import Iterator

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.views import view
from nomadpy.chaos.experiment.outcome import FINISHED, Observation, TaskChange
from nomadpy.chaos.services import Service, Services, allocations, is_running
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.allocations.task_failure import last_failure
from nomadpy.models.jobs.health import SUCCEEDED, JobHealth


class HealthWatch:
    """Reports each task event once.

    tolerated: for each service, a reason for not being healthy that predates the test, such as a missing middleware.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._seen: set[tuple[str, str, int, str]] = set()
        self.tolerated: dict[str, str] = {}

    def observe(self, client: Client) -> Observation:
        """Read every service's state. Raises CliError."""
        unhealthy, restarted, changes = {}, {}, list[TaskChange]()
        for name, service in self._services.by_name.items():
            health, allocs = job_health(client, service), allocations(client, service)
            changes += self._new_events(name, allocs)
            if self.is_healthy(service, health):
                continue
            if _has_restarted(health, allocs) and _passes_checks(client, service):
                restarted[name] = health.reason
            else:
                unhealthy[name] = (
                    FINISHED if health.state == SUCCEEDED else health.reason or health.state
                )
        return Observation(unhealthy=unhealthy, restarted=restarted, changes=changes)

    def is_healthy(self, service: Service, health: JobHealth) -> bool:
        """A batch job may finish, except in a stack, where it may be a worker without a `restart` setting."""
        if health.has_healthy_tasks or (health.state == SUCCEEDED and not self._services.stack):
            return True
        # Without a DNS record, as for most previews, a certificate order can fail at any time.
        is_unrelated = health.reason.startswith("certificate for ")
        is_known = self.tolerated.get(service.name) == subject_of(health)
        return (is_unrelated or is_known) and is_fully_running(health)

    def is_working(self, client: Client, service: Service) -> bool:
        """Whether all of a service's replicas can do their work now. Raises CliError."""
        health = job_health(client, service)
        return self.is_healthy(service, health) or (
            _has_restarted(health, allocations(client, service)) and _passes_checks(client, service)
        )

    def _new_events(self, service: str, allocs: list[AllocationListStub]) -> Iterator[TaskChange]:
        for alloc in reversed(allocs):
            for task, state in (alloc.task_states or {}).items():
                for event in state.events or ():
                    if (key := (alloc.id, task, event.time, event.type)) not in self._seen:
                        self._seen.add(key)
                        yield TaskChange(service, alloc.id, event.type, event.display_message)


def job_health(client: Client, service: Service) -> JobHealth:
    """Return a service's health according to the servers. Raises CliError."""
    path = f"/v1/job/{escaped(service.job.id)}/health"
    return view(JobHealth, client.get(path, doing=f"reading the health of {service.name}"))


def is_fully_running(health: JobHealth) -> bool:
    """Whether every replica runs, and none is the reason for the job's state."""
    return health.running >= health.desired > 0 and not health.alloc_id


def subject_of(health: JobHealth) -> str:
    """Return a reason without its details, which vary from one attempt to the next."""
    return health.reason.partition(":")[0]


def _has_restarted(health: JobHealth, allocs: list[AllocationListStub]) -> bool:
    """Whether everything runs, and the job's only problem is a recent exit, which the servers report for a minute."""
    source = next((alloc for alloc in allocs if alloc.id == health.alloc_id), None)
    state = (source.task_states or {}).get(health.task) if source else None
    failure = last_failure(state) if state else None
    if failure is None or failure.text[:100] not in health.reason:
        return False
    return min(health.running, sum(map(is_running, allocs))) >= health.desired > 0


def _passes_checks(client: Client, service: Service) -> bool:
    instances = client.get(f"/v1/job/{escaped(service.job.id)}/services", doing="listing services")
    return not any(instance.get("Status") for instance in instances or ())
