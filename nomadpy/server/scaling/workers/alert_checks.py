"""The alert about workers that were replaced because they were broken. Pure."""

from nomadpy.models.jobs.workers import BROKEN_EVENT, runs_workers
from nomadpy.server.kernel.problems import HOUR, Condition, Facts, Results
from nomadpy.state.engine.table import select
from nomadpy.state.schema import JOBS


def replaced_workers(facts: Facts) -> Results:
    """Report each job's last broken worker for an hour, or until its allocation is collected."""
    for job in filter(runs_workers, select(facts.state.rows(JOBS), "workers", True)):
        faults = [
            (event.time, alloc.id, alloc.node_name)
            for alloc in facts.state.allocs_by_job(job.namespace, job.id)
            for state in (alloc.task_states or {}).values()
            for event in state.events or ()
            if event.type == BROKEN_EVENT and abs(facts.now_ns - event.time) < HOUR
        ]
        if faults:
            _, alloc_id, node_name = max(faults)
            yield Condition("worker-replaced", f"job/{job.parent_id}", job.namespace).problem(
                "warning",
                f'Worker {alloc_id[:8]} on node "{node_name}" was replaced, because it kept failing runs while other workers succeeded',
                f"Find the cause with `nomadpy alloc logs -stderr {alloc_id[:8]}`.",
            )
