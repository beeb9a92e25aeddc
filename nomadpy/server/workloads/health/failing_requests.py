"""Degrade a job whose tasks are healthy while its ingress requests fail. Pure."""

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.models.jobs.health import DEGRADED, FAILING_REQUESTS, JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select

RECOVERY_NS = 20 * SECOND
"""Keeps the health of a quiet site from changing between its requests."""


def with_failing_requests(
    snapshot: Snapshot, job: Job, health: JobHealth, now_ns: int
) -> tuple[JobHealth, int]:
    """Return a healthy job's health given its `ingress-errors` alerts, and when that expires, or 0."""
    for alert in select(snapshot.rows(ALERTS), "failing_requests", job.namespace):
        expiry_ns = alert.clear_time + RECOVERY_NS if alert.clear_time else 0
        if job.id in (alert.jobs or ()) and not 0 < expiry_ns <= now_ns:
            reason = "requests were failing a moment ago" if expiry_ns else alert.cause
            degraded = replace(health, state=DEGRADED, reason=reason, reason_code=FAILING_REQUESTS)
            return degraded, expiry_ns
    return health, 0
