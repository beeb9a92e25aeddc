"""Save scheduled snapshots on the leader, and prune the oldest.

Each destination has its own schedule, so an unreachable bucket does not stop local snapshots.
The next snapshot time is derived from the newest snapshot at the destination, so restarts and
elections do not shift it. A local directory belongs to one server, so after a leader change new
snapshots are on another host.
"""

import asyncio

import msgspec

from nomadpy.models.base import ZERO_TIME
from nomadpy.models.cluster.cluster_status import BackupStatus
from nomadpy.models.gotime import from_ns, to_ns
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import NomadError
from nomadpy.server.cluster.snapshots.destinations import (
    Destination,
    LocalDestination,
    Recipients,
    S3Destination,
)
from nomadpy.server.cluster.snapshots.files import meta_of
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.settings import SnapshotSettings

log = logs.get(__name__)

SETTLE_S = 5.0
"""Delay after an election, because a new leader may lose its leadership again."""
RETRY_S = 60.0
MAX_ERROR_LENGTH = 500


class SnapshotAgent(Duty):
    """Saves snapshots on a schedule. Its counters and errors persist across leadership terms."""

    name = "snapshots"
    is_external = True

    def __init__(
        self,
        core: Core,
        settings: SnapshotSettings,
        run_blocking: RunBlocking,
        recipients: Recipients,
    ) -> None:
        self._core = core
        self._settings = settings
        destinations: list[Destination] = []
        if settings.path:
            destinations.append(
                LocalDestination(settings.path, settings.prefix, run_blocking, recipients)
            )
        if settings.s3 is not None:
            destinations.append(S3Destination(settings.s3, settings.prefix))
        self._status = {
            destination: BackupStatus(destination=destination.name) for destination in destinations
        }
        self._failures = dict.fromkeys(destinations, 0)
        self.saved = 0
        self.failed = 0

    @property
    def failures_in_a_row(self) -> int:
        """Consecutive failures at the destination that has the most."""
        return max(self._failures.values(), default=0)

    async def run(self) -> None:
        """Save whenever a snapshot is due, until canceled."""
        await asyncio.sleep(SETTLE_S)
        async with asyncio.TaskGroup() as group:
            for destination in self._status:
                group.create_task(self._follow_schedule(destination), name="snapshot-schedule")

    async def save(self) -> None:
        """Save to every destination now. Raises OSError, NomadError."""
        for destination in self._status:
            await self._save(destination)

    def reports(self) -> list[BackupStatus]:
        """Return this server's part of `cluster status`."""
        return list(self._status.values())

    def stats(self) -> dict[str, str]:
        """Return what /v1/agent/self shows."""
        reports = self.reports()
        latest = max(reports, key=lambda report: to_ns(report.last_success))
        return {
            "interval": f"{self._settings.interval_s:g}s",
            "retain": str(self._settings.retain),
            "path": ", ".join(report.destination for report in reports),
            "saved": str(self.saved),
            "failed": str(self.failed),
            "last_snapshot": latest.last_snapshot,
            "last_snapshot_at": "" if latest.last_success == ZERO_TIME else latest.last_success,
            "last_error": "; ".join(report.last_error for report in reports if report.failing),
        }

    async def _follow_schedule(self, destination: Destination) -> None:
        while True:
            try:
                await asyncio.sleep(await self._due_in_s(destination))
                await self._save(destination)
            except Exception as error:  # noqa: BLE001 - a failed backup must not stop the server
                self._note_failure(destination, without_errno(error) or type(error).__name__)
                await asyncio.sleep(min(RETRY_S, self._settings.interval_s))

    async def _due_in_s(self, destination: Destination) -> float:
        interval_s = self._settings.interval_s
        newest = await destination.newest(self._cluster_id())
        if newest is None:
            return 0.0
        saved_ns, now_ns = newest.saved_ms * 1_000_000, self._core.clock.now_ns()
        if to_ns(self._status[destination].last_success) < saved_ns <= now_ns:
            # Saved by an earlier leader, or before a restart.
            self._update(
                destination,
                last_success=from_ns(saved_ns),
                last_success_server="",
                last_snapshot=newest.location,
            )
        # A snapshot dated in the future must not suspend backups until then.
        return min(max(interval_s - (now_ns - saved_ns) / 1e9, 0.0), interval_s)

    @counted
    async def _save(self, destination: Destination) -> None:
        core = self._core
        started_s = core.metrics.monotonic()
        # Confirm the leadership with a majority: a deposed leader must not save stale state.
        await core.raft.read_index()
        cluster_id, snapshot, now_ns = self._cluster_id(), core.snapshot(), core.clock.now_ns()
        meta = meta_of(core, snapshot)
        location = await destination.write(cluster_id, meta, now_ns, snapshot)
        self.saved += 1
        self._failures[destination] = 0
        self._update(
            destination,
            failing=False,
            last_success=from_ns(now_ns),
            last_success_server=core.settings.name,
            last_snapshot=location,
        )
        core.metrics.observe_since("nomad.nomad.snapshot_agent.save", started_s)
        removed = await destination.prune(cluster_id, self._settings.retain, location)
        log.info("scheduled snapshot saved", path=location, index=meta.index, removed=removed)

    def _cluster_id(self) -> str:
        metadata = self._core.snapshot().cluster_metadata()
        if metadata is None:
            raise NomadError("the cluster has no ID yet")
        return metadata.cluster_id

    def _update(self, destination: Destination, **fields: object) -> None:
        self._status[destination] = msgspec.structs.replace(self._status[destination], **fields)

    def _note_failure(self, destination: Destination, error: str) -> None:
        self.failed += 1
        self._failures[destination] += 1
        self._update(
            destination,
            failing=True,
            last_failure=from_ns(self._core.clock.now_ns()),
            last_failure_server=self._core.settings.name,
            last_error=error[:MAX_ERROR_LENGTH],
        )
        self._core.metrics.count("nomad.nomad.snapshot_agent.failed")
        log.error(
            "scheduled snapshot failed",
            path=destination.name,
            error=error,
            failures_in_a_row=self._failures[destination],
        )
