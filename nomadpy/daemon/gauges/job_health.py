"""Report job health and the webhook's backlog from the stored records, updating only what changed since the last scrape."""

from nomadpy.models.jobs.health import STATES, SUCCEEDED, HealthRecord, WebhookCounters
from nomadpy.runtime.metrics import Registry
from nomadpy.state import schema
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads
from nomadpy.state.schema import JobKey

_PER_JOB = ("running", "desired", "since", "last_run_success", "last_run_time")


class JobHealthGauges:
    """Gauges for each top-level job. Child jobs are left out, because each run would add a new series."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._states = registry.table("nomad.nomad.job_health.state")
        self._jobs = registry.table(*(f"nomad.nomad.job_health.{name}" for name in _PER_JOB))
        self._index = -1
        self._seen: dict[JobKey, HealthRecord] = {}
        self._counts = dict.fromkeys(STATES, 0)

    def update(self, state: Reads) -> None:
        """Apply the changes since the last call."""
        index = state.table_index(schema.JOB_HEALTH.name)
        if index != self._index:
            self._index = index
            self._follow(state)
        gauge = self._registry.gauge
        for name, count in self._counts.items():
            gauge(f"nomad.nomad.job_health.jobs.{name}", count)
        counters = state.rows(schema.HEALTH_WEBHOOK).get(schema.ONLY) or WebhookCounters()
        gauge("nomad.nomad.health_webhook.backlog", len(state.rows(schema.HEALTH_NOTIFICATIONS)))
        gauge("nomad.nomad.health_webhook.dropped", counters.dropped)

    def clear(self) -> None:
        """Report no jobs until the next update."""
        self._index = -1
        self._seen.clear()
        self._states.clear()
        self._jobs.clear()

    def _follow(self, state: Reads) -> None:
        records = values(state.rows(schema.JOB_HEALTH))
        current = {
            (record.namespace, record.job_id): record for record in records if not record.parent_id
        }
        self._counts = dict.fromkeys(STATES, 0)
        for key, record in current.items():
            self._counts[record.health.state] += 1
            if self._seen.get(key) is not record:
                self._put(key, record)
        self._seen = current
        self._states.keep(current)
        self._jobs.keep(current)

    def _put(self, key: JobKey, record: HealthRecord) -> None:
        health, run = record.health, record.health.last_run
        labels = {"job": record.job_id, "namespace": record.namespace}
        self._states.put(key, {**labels, "state": health.state}, [1])
        self._jobs.put(
            key,
            labels,
            [
                health.running,
                health.desired,
                health.since // 10**9,
                None if run is None else int(run.state == SUCCEEDED),
                None if run is None else run.finish_time // 10**9,
            ],
        )
