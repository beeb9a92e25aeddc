"""Report allocation counts by task group and status, updating only what changed since the last
scrape.

The `nomad.nomad.job_summary.*` gauges come from the job summaries and are labeled by job,
namespace and group. The caller exposes them only on the leader, because dashboards sum across
servers.
"""

from nomadpy.models.jobs.job import JobSummary
from nomadpy.runtime.metrics import Registry
from nomadpy.state import schema
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads

STATES = ("queued", "complete", "failed", "running", "starting", "lost", "unknown")


class JobSummaryGauges:
    """Gauges for all task groups, cached between scrapes."""

    def __init__(self, registry: Registry, *, dispatched: bool = True) -> None:
        """dispatched: whether to include dispatched jobs; each dispatch is a separate job."""
        self._table = registry.table(*(f"nomad.nomad.job_summary.{state}" for state in STATES))
        self._dispatched = dispatched
        self._index = -1
        self._seen: dict[tuple[str, str], JobSummary] = {}

    def update(self, state: Reads) -> None:
        """Apply the changes since the last call."""
        index = state.table_index("job_summaries")
        if index == self._index:
            return
        self._index = index
        rows = state.rows(schema.JOB_SUMMARIES)
        for key in [key for key in self._seen if rows.get(key) is None]:
            self._drop(self._seen.pop(key))
        for key, summary in zip(rows.keys(), values(rows), strict=True):
            before = self._seen.get(key)
            if before is not summary:
                self._seen[key] = summary
                self._put(before, summary)

    def clear(self) -> None:
        """Report no jobs until the next update."""
        self._index = -1
        self._seen.clear()
        self._table.clear()

    def _put(self, before: JobSummary | None, summary: JobSummary) -> None:
        if not self._dispatched and "/dispatch-" in summary.job_id:
            return
        groups = summary.summary or {}
        if before is not None and (before.summary or {}).keys() - groups.keys():
            self._drop(before)
        for group, counts in groups.items():
            labels = {
                "job": summary.job_id,
                "task_group": group,
                "namespace": summary.namespace,
                **labels_of_child(summary.job_id),
            }
            self._table.put(
                (summary.namespace, summary.job_id, group),
                labels,
                [getattr(counts, state) for state in STATES],
            )

    def _drop(self, summary: JobSummary) -> None:
        for group in summary.summary or ():
            self._table.drop((summary.namespace, summary.job_id, group))


def labels_of_child(job_id: str) -> dict[str, str]:
    """Return the extra labels for a dispatched or periodic child job."""
    for kind in ("dispatch", "periodic"):
        parent, separator, child_id = job_id.partition(f"/{kind}-")
        if separator:
            return {"parent_id": parent, f"{kind}_id": child_id}
    return {}
