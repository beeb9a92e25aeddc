"""Remove the processes, containers, cgroups, mounts and networks of this client that no allocation owns."""

import asyncio
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.agent.alloc_dir.mount_stage import release_stages
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers import attempts
from nomadpy.agent.drivers.attempts import Attempt
from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.cleanup import SweepsContainers
from nomadpy.agent.drivers.isolation import cgroups
from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.drivers.supervisor.client import SupervisorClient
from nomadpy.agent.drivers.supervisor.fork_client import ForkServer
from nomadpy.agent.orphans import processes
from nomadpy.agent.state.orphaned_tasks import stop_orphan
from nomadpy.models.allocations.reserved_directories import STATE_DIR
from nomadpy.runtime import logs

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner
    from nomadpy.agent.runner.task_runner import TaskRunner

log = logs.get(__name__)


class OrphanSweep:
    """Compares the host with the client's allocations. Use it only after they are restored."""

    def __init__(
        self,
        directories: HostDirectories,
        drivers: Mapping[str, object],
        hooks: Mapping[str, object],
        runners: Callable[[], Mapping[str, AllocRunner]],
        emit: Callable[[str], None],
    ) -> None:
        """hooks: the allocation hooks by name. emit: reports each removal to the operator."""
        self.directories = directories
        self.survivors: dict[Attempt, list[str]] = {}
        """The cgroups of the orphans that the last sweep failed to remove."""
        self._drivers = drivers
        self._hooks = hooks
        self._runners = runners
        self._emit = emit
        self._hierarchies = cgroups.detect()
        # Unknown allocations whose hooks may have left something, such as an address.
        self._unreleased: set[str] = set()
        self._lock = asyncio.Lock()

    def is_active(self, alloc_id: str) -> bool:
        """See ContainerOwner."""
        runner = self._runners().get(alloc_id)
        return runner is not None and not runner.is_terminal

    def task_runner(self, alloc_id: str, task: str) -> TaskRunner | None:
        """Return the runner of a task in an active allocation."""
        return self._runners()[alloc_id].tasks.get(task) if self.is_active(alloc_id) else None

    def removed(self, alloc_id: str, what: str) -> None:
        """See ContainerOwner."""
        log.warning("removed an orphan", alloc_id=alloc_id, orphan=what)
        self._emit(f"Removed orphaned {what} of allocation {alloc_id[:8]}")
        self._unreleased.add(alloc_id)

    async def sweep_containers(self) -> None:
        """Sweep containers now. From then on, their drivers repeat it on their own schedule."""
        for driver in self._drivers.values():
            if isinstance(driver, SweepsContainers):
                await driver.sweep_containers(self)

    async def sweep(self) -> None:
        """Sweep everything except containers. Failures are logged, and the next sweep retries."""
        async with self._lock:
            try:
                alloc_ids = await self.directories.known()
            except OSError as error:
                log.warning("failed to list allocation directories", error=str(error))
                alloc_ids = []
            await self._sweep_attempts(alloc_ids)
            inactive = [alloc_id for alloc_id in alloc_ids if not self.is_active(alloc_id)]
            await asyncio.to_thread(self._release_stages, inactive)
            self._unreleased.update(inactive)
            for alloc_id in sorted(self._unreleased):
                if alloc_id in self._runners() or await stop_orphan(
                    self._hooks, self.directories, alloc_id
                ):
                    self._unreleased.discard(alloc_id)

    async def _sweep_attempts(self, alloc_ids: list[str]) -> None:
        records = await asyncio.to_thread(self._records, alloc_ids)
        scopes = await asyncio.to_thread(
            attempts.attempt_cgroups, self._hierarchies, cgroups.DEFAULT_PARENT
        )
        survivors = {}
        for attempt in sorted({*records, *scopes}):
            if self._is_owned(attempt):
                continue
            paths = scopes.get(attempt, [])
            pids = await asyncio.to_thread(process.cgroup_pids, paths)
            if attempt not in records and not await asyncio.to_thread(self._is_ours, attempt, pids):
                continue
            try:
                await attempts.clear(self._supervisor(attempt.alloc_id), attempt.key)
                await attempts.destroy_cgroups(paths)
            except (DriverError, OSError) as error:
                log.error("failed to remove an orphan", alloc_id=attempt.alloc_id, error=str(error))
                survivors[attempt] = paths
            else:
                if pids or records.get(attempt):
                    self.removed(attempt.alloc_id, "processes")
        self.survivors = survivors

    def _is_owned(self, attempt: Attempt) -> bool:
        runner = self.task_runner(attempt.alloc_id, attempt.task)
        if runner is None:
            return False
        record = runner.machine.record
        # A later attempt may start at any moment, and a runner that is cleaning up still needs its records.
        is_current = runner.may_have_workload or record.remains
        return attempt.number > record.attempt or (attempt.number == record.attempt and is_current)

    def _is_ours(self, attempt: Attempt, pids: list[int]) -> bool:
        """All agents on a host share the parent cgroup."""
        root = self.directories.root(attempt.alloc_id)
        if not pids:
            return os.path.isdir(root)
        return attempt in self.survivors or any(processes.runs_in(pid, root) for pid in pids[:3])

    def _records(self, alloc_ids: list[str]) -> dict[Attempt, bool]:
        records: dict[Attempt, bool] = {}
        for alloc_id in alloc_ids:
            try:
                records |= attempts.recorded_attempts(alloc_id, self._supervisor(alloc_id))
            except (DriverError, OSError) as error:
                log.warning("failed to read task records", alloc_id=alloc_id, error=str(error))
        return records

    def _release_stages(self, alloc_ids: list[str]) -> None:
        for alloc_id in alloc_ids:
            try:
                release_stages(Path(self.directories.root(alloc_id)))
            except OSError as error:
                log.warning("failed to remove orphaned mounts", alloc_id=alloc_id, error=str(error))

    def _supervisor(self, alloc_id: str) -> SupervisorClient:
        directory = os.path.join(self.directories.root(alloc_id), STATE_DIR)
        return SupervisorClient(directory, ForkServer())
