"""Decide whether an allocation is serving, so that operations can stop the ones that are not first."""

from collections.abc import Iterable, Mapping

from nomadpy.models.allocations.allocation import Allocation, TaskState
from nomadpy.models.allocations.health_events import IMAGE_CHECK_FAILED, last_image_result
from nomadpy.models.jobs.job import find_group
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.service_tags import ELECTED_TAG

_HEALTH_TAG = "nomadpy.health="


def is_unready(row: ServiceRegistration) -> bool:
    """Whether a service's checks count against its allocation. Tagged ones, such as a database's primary, fail by design."""
    return bool(row.status) and not any(tag.startswith(_HEALTH_TAG) for tag in row.tags or ())


def fails_image_check(states: Mapping[str, TaskState] | None) -> bool:
    """Whether a running task fails its image's HEALTHCHECK."""
    results = (
        last_image_result(state) for state in (states or {}).values() if state.state == "running"
    )
    return any(event and event.driver_message.startswith(IMAGE_CHECK_FAILED) for event in results)


def not_serving(allocs: Iterable[Allocation], services: Iterable[ServiceRegistration]) -> set[str]:
    """Return the IDs of the allocations that have a main task down or a check that is not passing."""
    unready = {row.alloc_id for row in services if is_unready(row)}
    return {alloc.id for alloc in allocs if alloc.id in unready or not _tasks_work(alloc)}


def elected(services: Iterable[ServiceRegistration]) -> set[str]:
    """Return the IDs of the allocations that lead their peers. Updating them last takes only one handover."""
    return {row.alloc_id for row in services if not row.status and ELECTED_TAG in (row.tags or ())}


def _tasks_work(alloc: Allocation) -> bool:
    if alloc.client_status != "running" or fails_image_check(alloc.task_states):
        return False
    pending = {
        name for name, state in (alloc.task_states or {}).items() if state.state == "pending"
    }
    group = find_group(alloc.job, alloc.task_group) if pending else None
    return group is None or all(
        task.lifecycle or task.name not in pending for task in group.tasks or ()
    )
