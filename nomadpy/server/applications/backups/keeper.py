"""The leader loop that carries out the backup policy. Volumes and images have their own loops, which also follow it.

Requests and results are in the replicated state, so a new leader continues where the last one stopped.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from nomadpy.feature_state.backups import BACKUP_RECORDS, BackupRecordsUpdate
from nomadpy.models.cluster.backup_calls import TaskResult
from nomadpy.models.cluster.backups import BackupItem, ClusterBackupPolicy
from nomadpy.models.images import ImageKey
from nomadpy.runtime import logs
from nomadpy.runtime.error_text import without_errno
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.clock_jumps import is_future
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.backups import restore_tests
from nomadpy.server.applications.backups.fence import BackupFence
from nomadpy.server.applications.backups.inventory import STATE, Inventory, record_of
from nomadpy.server.applications.backups.node_tasks import NodeTasks
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.storage.backup_policy import policy_of
from nomadpy.server.storage.images.releases import Origin
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.table import values
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.restore_mode import fence_reason

if TYPE_CHECKING:
    from nomadpy.server.applications.backups.state_backups import StateBackups

log = logs.get(__name__)

IDLE_S, BUSY_S, PAUSE_S = 10.0, 2.0, 0.2
RETRY_S = 60.0
DATABASE_POLL_S = 300.0
ORDER_WAIT_S = 300.0
"""How long the snapshot and the tests wait for backups in progress, so that they include them."""
PRIMARY_WAIT_S = 90.0
EXPIRY_S = 86400.0


class BackupKeeper(Duty):
    """Idle while backups are disabled."""

    name = "backups"
    tables = (CLUSTER_SETTINGS.name,)
    is_external = True

    def __init__(
        self,
        services: Services,
        image_errors: Mapping[ImageKey, str],
        copy_problems: Mapping[Origin, str] | None = None,
    ) -> None:
        self._core = services.core
        self._keyring = services.keyring
        self._image_errors = image_errors
        self._copy_problems = copy_problems
        self._nodes = NodeTasks(services.core, services.router)
        self.fence = BackupFence(services)
        self._wake = asyncio.Event()
        self._recording = asyncio.Lock()
        self.stop()

    def stop(self) -> None:
        """See Duty."""
        self._running: set[object] = set()
        self._finished_s: dict[object, float] = {}
        self._quiet_s = 0.0

    def changed(self, _: ChangeSet) -> None:
        """See Duty."""
        self._wake.set()

    def inventory(self) -> Inventory:
        """Return the current inventory."""
        core = self._core
        return Inventory(
            core.snapshot(),
            self._keyring,
            core.clock.now_ns(),
            self._image_errors,
            self._copy_problems,
            sorted(f"{peer.id} {peer.address}" for peer, _ in core.raft.peers()),
        )

    async def run(self) -> None:
        """See Duty."""
        self._quiet_s = self._core.clock.monotonic()
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._wake.clear()
                if not self._is_active():
                    await self._wake.wait()
                    self._quiet_s = self._core.clock.monotonic()
                    continue
                wait_s = await self._round(tasks)
                await asyncio.sleep(PAUSE_S)
                await wait_at_most(self._wake, wait_s)

    def _is_active(self) -> bool:
        state = self._core.snapshot()
        return policy_of(state).enabled and not fence_reason(state)

    @counted
    async def _round(self, tasks: asyncio.TaskGroup) -> float:
        inventory, now_s = self.inventory(), self._core.clock.monotonic()
        policy, (state, *others) = inventory.policy, inventory.items

        def start(key: object, gap_s: float, work: Callable[[], Awaitable[None]]) -> None:
            if key not in self._running and now_s >= self._finished_s.get(key, -gap_s) + gap_s:
                self._running.add(key)
                tasks.create_task(self._guarded(key, work), name="backup")

        for item in others:
            if item.key in inventory.databases:
                gap_s = (
                    BUSY_S if item.backup_pending else RETRY_S if item.error else DATABASE_POLL_S
                )
                start(
                    item.key,
                    gap_s,
                    partial(self._follow_database, policy, item, inventory.databases[item.key]),
                )
                if item.status == "ok" and item.coverage == "policy":
                    expire = partial(self._expire_earlier, item, inventory.databases[item.key])
                    start(("expiry", item.key), EXPIRY_S, expire)
        if not (is_busy := any(item.backup_pending for item in others)):
            self._quiet_s = now_s
        elif now_s < self._quiet_s + min(ORDER_WAIT_S, policy.schedule.interval / SECOND):
            return BUSY_S
        if state.backup_pending or state.error:
            start(
                state.key,
                BUSY_S if state.backup_pending else RETRY_S,
                partial(self._save_state, policy, inventory.contents),
            )
        tests = (record.test for record in values(inventory.state.rows(BACKUP_RECORDS)))
        if test := restore_tests.next_test(policy, inventory.items, tests, inventory.now_ns):
            start("test", 0, partial(self._test, policy, *test))
        start("cleanup", RETRY_S, self._forget_deleted)
        return BUSY_S if is_busy or state.backup_pending else IDLE_S

    async def _guarded(self, key: object, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - a failed backup must not stop the server
            log.error("failed to carry out the backup policy", error=str(error))
            await asyncio.sleep(IDLE_S)
        finally:
            self._running.discard(key)
        self._finished_s[key] = self._core.clock.monotonic()
        self._wake.set()

    async def _record(self, item: BackupItem, **fields: object) -> None:
        async with self._recording:
            before = record_of(self._core.snapshot(), item)
            if (after := replace(before, **fields)) != before:
                await self._core.propose(BackupRecordsUpdate(changes=[(item.key, after)]))

    async def _forget_deleted(self) -> None:
        inventory = self.inventory()
        covered = {item.key for item in inventory.items if item.is_covered}
        for key in list(inventory.state.rows(BACKUP_RECORDS).keys()):
            if key not in covered and inventory.policy.enabled:
                self._finished_s.pop(key, None)
                await self._core.propose(BackupRecordsUpdate(changes=[(key, None)]))

    def _state_backups(self) -> StateBackups:
        from nomadpy.server.applications.backups.state_backups import StateBackups

        return StateBackups(self._core, self._keyring)

    async def _save_state(self, policy: ClusterBackupPolicy, contents: str) -> None:
        now_ns = self._core.clock.now_ns()
        attempt_ns = max(now_ns, policy.run_time)
        try:
            if await self.fence.check():
                return
            await self._state_backups().save(policy.schedule.retention)
        except (NomadError, OSError) as error:
            log.error("scheduled snapshot failed", path=policy.url, error=without_errno(error))
            self._core.metrics.count("nomad.nomad.snapshot_agent.failed")
            await self._record(STATE, attempt_time=attempt_ns, error=without_errno(error))
        else:
            await self._record(
                STATE, attempt_time=attempt_ns, backup_time=now_ns, error="", contents=contents
            )

    async def _expire_earlier(self, item: BackupItem, settings: Mapping[str, str]) -> None:
        from nomadpy.server.applications.backups.earlier_databases import expire

        await expire(self._core, self._keyring, item, settings)

    async def _follow_database(
        self, policy: ClusterBackupPolicy, item: BackupItem, settings: Mapping[str, str]
    ) -> None:
        """The primary schedules its own backups. This records them, and adds one when the operator requests it."""
        clock = self._core.clock
        deadline_s = clock.monotonic() + PRIMARY_WAIT_S
        while (primary := await self._nodes.primary(item)) is None:
            if clock.monotonic() > deadline_s:
                error = "The database has no primary, or its node needs an upgrade"
                await self._record(item, attempt_time=policy.run_time, error=error)
                return
            await asyncio.sleep(IDLE_S)
        task, member = primary
        if member.backup_revision != settings.get("backup_revision"):
            # It is taking its first backup with these settings.
            await asyncio.sleep(BUSY_S)
            return
        problems = map(member.problems.get, ("backups", "archiving", "checksums"))
        error = next(filter(None, problems), "")
        backup_ns = item.backup_time
        if not is_future(member.last_backup_s * SECOND, clock.now_ns()):
            backup_ns = max(backup_ns, min(member.last_backup_s * SECOND, clock.now_ns()))
        if item.backup_pending and (error or backup_ns < policy.run_time):
            error = (await self._nodes.run(replace(task, kind="database-backup"))).error
            backup_ns = backup_ns if error else clock.now_ns()
        await self._record(
            item,
            attempt_time=policy.run_time,
            backup_time=backup_ns,
            error=error[: restore_tests.MAX_TEXT],
        )

    async def _test(
        self, policy: ClusterBackupPolicy, item: BackupItem, download_bytes: int
    ) -> None:
        started_ns = self._core.clock.now_ns()
        run = (
            self._state_backups().test if item.kind == "state" else partial(self._nodes.test, item)
        )
        try:
            result = await run(policy.schedule.test_disk_bytes, download_bytes)
        except (NomadError, OSError) as error:
            result = TaskResult(error=without_errno(error))
        if result.error:
            log.error("test restore failed", item=item.title, error=result.error)
        await self._record(item, test=restore_tests.after(policy, item.test, result, started_ns))
