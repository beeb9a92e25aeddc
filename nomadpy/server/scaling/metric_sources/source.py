"""The interface and query types for metric sources."""

from typing import Protocol

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job, TaskGroup, all_services
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import Query
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.state.engine.snapshot import Snapshot


class Group(msgspec.Struct, frozen=True):
    """A task group at the start of a policy evaluation. `running` holds its allocations that are
    both desired and running.
    """

    job: Job
    group: TaskGroup
    snapshot: Snapshot
    running: tuple[Allocation, ...]

    def services(self) -> tuple[str, ...]:
        """The names of the services that it offers."""
        return services_of(self.group)


class Source(Protocol):
    """Measures one value."""

    async def __call__(self, group: Group, check: Check, query: Query) -> Measurement:
        """Return a measurement, which has no points if there is no data yet. Raises NomadError on failure."""
        ...


def group_in(snapshot: Snapshot, job: Job, group: TaskGroup) -> Group:
    """Return the group with its running allocations."""
    running = tuple(
        alloc
        for alloc in snapshot.allocs_of_job(job.namespace, job.id)
        if alloc.task_group == group.name
        and alloc.desired_status == "run"
        and alloc.client_status == "running"
    )
    return Group(job, group, snapshot, running)


def services_of(group: TaskGroup) -> tuple[str, ...]:
    """Return the names of a group's services, including task-level services."""
    return tuple(dict.fromkeys(service.name for service in all_services(group)))
