"""A webhook receiver that is slow and unreliable, and the invariants for job health and its delivery."""

import asyncio
from typing import Any

import msgspec

from nomadpy.models.jobs.health import HealthNotification
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ProviderError
from nomadpy.server.kernel.settings import WebhookSettings
from nomadpy.server.kernel.web import WebReply
from nomadpy.server.workloads.health.assess import assess, record_of
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet

URL = "https://alerts.invalid/hook"


class HealthReceiver:
    """Receives a cluster's webhook requests, and checks them against the log.

    Every committed state change must be queued, and no event may leave the queue before it has been accepted.
    """

    def __init__(self, cluster: SimCluster, entropy: SeededEntropy) -> None:
        self._cluster = cluster
        self._entropy = entropy
        self.reliable = False
        self.accepted: dict[str, HealthNotification] = {}
        self._bodies: dict[str, bytes] = {}
        cluster.settings["health_webhook"] = WebhookSettings(url=URL)
        cluster.web = self._receive

    def attach(self, server: SimServer) -> None:
        """Check each entry that this server applies."""
        assert server.process is not None
        server.process.store.subscribe(self._applied)

    def unsettled(self) -> str:
        """Return why health is not fully recorded and delivered yet, or "" if it is."""
        leader = self._cluster.leader()
        if leader is None or leader.process is None:
            return "no leader"
        core = leader.process.server.core
        snapshot = core.snapshot()
        for job in snapshot.jobs(None):
            record = record_of(snapshot, job)
            health = assess(
                snapshot, job, core.clock.now_ns(), core.extensions.health_checks
            ).health
            if record is None or record.health != health:
                return f"{job.id} is {health}, but its record is {record}"
        backlog = len(snapshot.rows(schema.HEALTH_NOTIFICATIONS))
        return f"{backlog} health events are undelivered" if backlog else ""

    async def _receive(self, url: str, *, json: bytes | None = None, **_: Any) -> WebReply:
        if url != URL or json is None:
            raise ProviderError("the simulator has no such server")
        event = msgspec.json.decode(json, type=HealthNotification)
        if self._bodies.setdefault(event.id, json) != json:
            self._cluster.broken.append(f"health event {event.id} was sent with two bodies")
        roll = 1.0 if self.reliable else self._entropy.uniform(0, 1)
        if roll < 0.1:
            return WebReply(503, b"")
        self.accepted[event.id] = event
        await asyncio.sleep(0.01 if self.reliable else self._entropy.uniform(0.01, 1.0))
        if roll < 0.2:
            raise ProviderError("the response was lost")
        return WebReply(204, b"")

    def _applied(self, changes: ChangeSet) -> None:
        queued = set()
        for change in changes.changes:
            if change.table != schema.HEALTH_NOTIFICATIONS.name:
                continue
            if change.after is not None:
                queued.add((change.after.job_id, change.after.health.state))
            elif change.before.id not in self.accepted:
                self._cluster.broken.append(f"health event {change.before.id} was never delivered")
        for change in changes.changes:
            before, after = change.before, change.after
            if change.table != schema.JOB_HEALTH.name or after is None or after.parent_id:
                continue
            same_job = before is not None and before.job_create_index == after.job_create_index
            moved = not same_job or before.health.state != after.health.state
            if moved != ((after.job_id, after.health.state) in queued):
                self._cluster.broken.append(
                    f"{after.job_id} {'became' if moved else 'stayed'} {after.health.state} at index "
                    f"{changes.index} {'without' if moved else 'with'} a health event"
                )
