"""Find the healthy instances of degraded groups, which preemption and rebalancing spare."""

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.serving import not_serving
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.scheduler.snapshot import Snapshot


class Survivors:
    """Contains each allocation of a service job that is healthy while another in its group is not."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._by_job: dict[tuple[str, str], set[str]] = {}

    def __contains__(self, alloc: Allocation) -> bool:
        if alloc.job is None or alloc.job.type != "service":
            return False
        job = (alloc.namespace, alloc.job_id)
        if job not in self._by_job:
            live = [row for row in self._snapshot.allocs_by_job(*job) if not terminal(row)]
            unhealthy = not_serving(live, self._snapshot.services_by_job(*job))
            degraded = {row.task_group for row in live if row.id in unhealthy}
            self._by_job[job] = {row.id for row in live if row.task_group in degraded} - unhealthy
        return alloc.id in self._by_job[job]
