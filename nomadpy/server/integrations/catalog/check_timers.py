"""Expire TTL checks, and deregister services that stay critical, by the leader's monotonic clock.

A renewal that changes nothing is not written to the log. A new leader does not know the last renewals, so it restarts every
timer in full: a check can pass for longer than its TTL, but never expires early.
"""

import asyncio
import heapq
import math

import msgspec

from nomadpy.feature_state.catalog import external
from nomadpy.feature_state.catalog.commands import CatalogCheckUpdate, CatalogDeregister
from nomadpy.feature_state.catalog.schema import CATALOG_NODES
from nomadpy.fsm import commands
from nomadpy.models.consul.catalog import CheckState, NodeEntry, Removal, StoredDetails
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, NotLeaderError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.state import schema
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import values

log = logs.get(__name__)

RETRY_S = 1.0
AT_ONCE = 64
OUTPUT_INTERVAL_S = 60.0
"""How often a change of only the output is written. Some applications put a timestamp in it."""
EXPIRED = "TTL expired"

_Key = tuple[str, str, str]
"""A namespace, a lowercase node name and a check ID."""
_TABLES = (schema.SERVICE_DETAILS.name, CATALOG_NODES.name)


class _Timer(msgspec.Struct):
    """`expiring` means that an expiration was proposed, and may still be applied."""

    check: CheckState
    service_id: str
    deadline_s: float = math.inf
    expiring: bool = False
    output_written_s: float = -math.inf


class CheckTimers(Duty):
    """One timer per TTL check: its TTL while it is not critical, and then its service's deregistration."""

    name = "check-timers"
    tables = _TABLES

    def __init__(self, core: Core) -> None:
        self._core = core
        self._timers: dict[_Key, _Timer] = {}
        self._heap: list[tuple[float, _Key]] = []
        self._changed = asyncio.Event()
        self._active = False

    def restore(self, snapshot: Snapshot) -> None:
        """Give every check its full time."""
        self.stop()
        for stored in values(snapshot.rows(schema.SERVICE_DETAILS)):
            self._follow(None, stored)
        for entry in values(snapshot.rows(CATALOG_NODES)):
            self._follow(None, entry)
        self._active = True

    def stop(self) -> None:
        """See Duty."""
        self._active = False
        self._timers.clear()
        self._heap.clear()

    def changed(self, changes: ChangeSet) -> None:
        """Start and drop timers as checks come, change and go."""
        if changes.restored:
            self.restore(self._core.snapshot())
        for change in changes.changes:
            if change.table in _TABLES:
                self._follow(change.before, change.after)

    def renew(self, namespace: str, node: str, updated: CheckState) -> bool:
        """Restart a check's TTL, and return whether the update must be written. Raises NotLeaderError."""
        key = (namespace, node.lower(), updated.id)
        timer = self._timers.get(key)
        if not self._active or timer is None:
            raise NotLeaderError("this server is not the leader yet", leader_address="")
        now = self._core.clock.monotonic()
        if updated.status != "critical":
            self._set(key, timer, now + updated.ttl_s)
        if timer.expiring or updated.status != timer.check.status:
            return True
        if updated.output == timer.check.output or now < timer.output_written_s + OUTPUT_INTERVAL_S:
            return False
        timer.output_written_s = now
        return True

    async def run(self) -> None:
        """Propose what is due, until canceled."""
        while True:
            due: dict[_Key, _Timer] = {}
            now = self._core.clock.monotonic()
            while self._heap and self._heap[0][0] <= now and len(due) < AT_ONCE:
                deadline_s, key = heapq.heappop(self._heap)
                timer = self._timers.get(key)
                # Every renewal leaves a stale entry in the heap.
                if timer is not None and timer.deadline_s == deadline_s:
                    timer.expiring = True
                    due[key] = timer
            if due:
                async with asyncio.TaskGroup() as group:
                    for key, timer in due.items():
                        group.create_task(self._fire(key, timer), name="expire-check")
                continue
            self._changed.clear()
            await wait_at_most(self._changed, self._heap[0][0] - now if self._heap else None)

    @counted
    async def _fire(self, key: _Key, timer: _Timer) -> None:
        if timer.deadline_s > self._core.clock.monotonic():
            # It was renewed before this task started.
            timer.expiring = False
            return
        try:
            await self._core.propose(self._command(key, timer))
        except NomadError as error:
            log.warning("failed to expire TTL check", check=key[2], error=error.message)
            retry_s = self._core.clock.monotonic() + RETRY_S
            if self._timers.get(key) is timer and timer.deadline_s < retry_s:
                self._set(key, timer, retry_s)

    def _command(self, key: _Key, timer: _Timer) -> commands.Command:
        namespace, node, check_id = key
        if timer.check.status != "critical":
            return CatalogCheckUpdate(
                namespace=namespace, node=node, check_id=check_id, status="critical", output=EXPIRED
            )
        name = external.name_of(self._core.snapshot(), namespace, node, timer.service_id)
        log.info("deregistering critical service", namespace=namespace, service=name, node=node)
        return CatalogDeregister(
            change=Removal(namespace=namespace, node=node, service_id=timer.service_id),
            permitted=[name],
            if_critical=check_id,
        )

    def _follow(
        self, before: StoredDetails | NodeEntry | None, after: StoredDetails | NodeEntry | None
    ) -> None:
        current = _timers_of(after)
        for key, old in _timers_of(before).items():
            # A check can move to another service in one transaction.
            if key not in current and self._timers.get(key, old).service_id == old.service_id:
                self._timers.pop(key, None)
        for key, timer in current.items():
            known, check = self._timers.get(key), timer.check
            if known is not None and _timing(known) == _timing(timer):
                known.check = check
                continue
            self._timers[key] = timer
            now = self._core.clock.monotonic()
            if check.status != "critical":
                if check.ttl_s:
                    self._set(key, timer, now + check.ttl_s)
            elif check.deregister_after_s and timer.service_id:
                self._set(key, timer, now + check.deregister_after_s)

    def _set(self, key: _Key, timer: _Timer, deadline_s: float) -> None:
        timer.deadline_s = deadline_s
        heapq.heappush(self._heap, (deadline_s, key))
        if len(self._heap) > 64 + 8 * len(self._timers):
            self._heap = [
                (active.deadline_s, key)
                for key, active in self._timers.items()
                if active.deadline_s < math.inf
            ]
            heapq.heapify(self._heap)
        self._changed.set()


def _timers_of(row: StoredDetails | NodeEntry | None) -> dict[_Key, _Timer]:
    if row is None:
        return {}
    if isinstance(row, NodeEntry):
        node, service_id, checks = row.name, "", row.checks
    else:
        node, service_id, checks = row.node, row.service_id, row.details.checks if row.node else []
    return {
        (row.namespace, node.lower(), check.id): _Timer(check, service_id)
        for check in checks
        if check.ttl_s or check.probe
    }


def _timing(timer: _Timer) -> tuple[object, ...]:
    """A timer keeps running while these stay the same."""
    check = timer.check
    return timer.service_id, check.status == "critical", check.ttl_s, check.deregister_after_s
