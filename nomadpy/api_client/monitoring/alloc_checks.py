"""Wait for a restarted allocation's health checks to pass."""

from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view, views
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.serving import is_unready
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.service import Service, ServiceRegistration
from nomadpy.runtime.clock import SystemClock

_DEFAULT_DEADLINE_S = 300.0


def watched_services(group: TaskGroup | None) -> list[Service]:
    """Return the services that a healthy allocation has registered, unless the group's updates ignore checks."""
    if group is None or (group.update and group.update.health_check in ("task_states", "manual")):
        return []
    tasks = [task for task in group.tasks or () if task.lifecycle is None or task.lifecycle.sidecar]
    return [
        *(group.services or ()),
        *(service for task in tasks for service in task.services or ()),
    ]


def read_services(
    reader: RetryingReader, alloc_id: str, index: int = 0
) -> tuple[list[ServiceRegistration], int]:
    """Return an allocation's registrations and their index. With `index`, wait briefly for a change."""
    query = {"index": str(index), "wait": "2s"} if index else None
    rows, index = reader.get_indexed(
        f"/v1/allocation/{alloc_id}/services", query, doing="querying services"
    )
    return views(ServiceRegistration, rows or []), index


def wait_for_checks(reader: RetryingReader, alloc_id: str) -> str:
    """Return "" once the allocation's checks pass, or the reason if it stops or its `healthy_deadline` passes. Raises CliError."""
    clock = SystemClock()
    started_s, index = clock.monotonic(), 0
    while True:
        rows, index = read_services(reader, alloc_id, index)
        alloc = view(
            Allocation, reader.get(f"/v1/allocation/{alloc_id}", doing="querying allocation")
        )
        group = find_group(alloc.job, alloc.task_group)
        if group is None or (alloc.desired_status, alloc.client_status) == ("run", "complete"):
            return ""
        if terminal(alloc):
            return "it failed" if alloc.client_status == "failed" else "it was stopped"
        problem = _problem(watched_services(group), rows)
        if not problem:
            return ""
        deadline_s = (
            group.update.healthy_deadline / 1e9 if group.update else 0
        ) or _DEFAULT_DEADLINE_S
        if clock.monotonic() - started_s >= deadline_s:
            return f"{problem} after {deadline_s:.0f}s"


def _problem(services: list[Service], rows: list[ServiceRegistration]) -> str:
    ignored = {
        service.name
        for service in services
        if any(check.on_update == "ignore" for check in service.checks or ())
    }
    for row in rows if services else ():
        if is_unready(row) and row.service_name not in ignored:
            return f'the checks of service "{row.service_name}" are not passing'
    # Names can contain variables, so registrations are counted instead of matched.
    if len(rows) < len({service.name for service in services}):
        return "its services are not registered"
    return ""
