"""Keep one service fault in effect on this node's allocations as they start, restart and stop."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.faults.control.full_volumes import FullVolumes
from nomadpy.faults.control.outside_addresses import OutsideAddresses
from nomadpy.faults.control.power_cut import PowerCut, plan_power_cut
from nomadpy.faults.control.service_processes import TIMEOUT_S, TargetProcess
from nomadpy.faults.control.service_targets import Target, targets_of, traffic_of
from nomadpy.models.calls.service_faults import ServiceFaultOrder, ServiceFaultProgress
from nomadpy.models.faults import (
    DISK_KINDS,
    KILLING_KINDS,
    POWER_CUT,
    SERVICE_START_S,
    SYNC,
    VOLUME_FULL,
)
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError, NomadError

if TYPE_CHECKING:
    from nomadpy.agent.runner.alloc_runner import AllocRunner
    from nomadpy.agent.runner.task_runner import TaskRunner
    from nomadpy.agent.state.local_state import VolumeRecord

log = logs.get(__name__)

MAX_TARGETS = 16
"""Per namespace and node, because each needs a process outside the namespace's quota."""
_INTERVAL_S = 0.1


class LocalFault:
    """One fault. `errors` explains where it was not in effect."""

    def __init__(
        self,
        order: ServiceFaultOrder,
        runners: Callable[[], Mapping[str, AllocRunner]],
        neighbors: Iterable[LocalFault],
        volumes: Callable[[], list[VolumeRecord]] = list,
    ) -> None:
        """neighbors: a live view of the node's faults."""
        self._neighbors = neighbors
        self._volumes = volumes
        self._disk_count = 0
        self._disk_users: set[str] = set()
        self._order, self._fault, self._runners = order, order.stored.status, runners
        self._now_s = asyncio.get_running_loop().time
        self._ends_at = self._now_s() + order.remaining_s
        self._processes: list[tuple[Target, TargetProcess]] = []
        self._current: dict[Target, TargetProcess] = {}
        self._outside = OutsideAddresses(*order.stored.outside) if order.stored.outside else None
        self._killed: list[str] = []
        self._begun, self._ended = asyncio.Event(), asyncio.Event()
        self.errors: set[str] = set()

    async def check(self) -> ServiceFaultProgress:
        """Report what would prevent the fault."""
        if self._fault.fault in DISK_KINDS:
            self._plan_power_cut()
        else:
            await self._targets()
        return self._progress()

    async def update(self, order: ServiceFaultOrder) -> ServiceFaultProgress:
        """Return once the order is carried out. The timer is never extended, so a late order cannot revive the fault."""
        self._order = order
        self._ends_at = min(self._ends_at, self._now_s() + order.remaining_s)
        await (self._begun if order.remaining_s else self._ended).wait()
        return self._progress()

    async def run(self, directory: Path, leases: Path) -> None:
        """Inject the fault, and undo it when the timer expires."""
        try:
            async with asyncio.TaskGroup() as tasks:
                if not self._order.remaining_s:
                    return
                if self._fault.fault in KILLING_KINDS:
                    await self._take_down()
                elif self._fault.fault == VOLUME_FULL:
                    await self._keep_full()
                elif self._fault.fault == SYNC:
                    await self._sync_disks()
                else:
                    await self._hold(tasks, directory, leases)
        except Exception:
            # A bug in a test tool must not take down the agent.
            log.exception("fault failed", id=self._fault.id)
            self.errors.add("the fault failed; see the agent's log")
        finally:
            self._begun.set()
            self._ended.set()

    async def _hold(self, tasks: asyncio.TaskGroup, directory: Path, leases: Path) -> None:
        outside = self._outside
        lookups = tasks.create_task(outside.follow(), name="fault-lookups") if outside else None
        while (remaining_s := self._ends_at - self._now_s()) > 0:
            targets = await self._targets()
            for target in sorted(self._current.keys() - targets.keys()):
                self._current.pop(target).release()
            for target, runner in targets.items():
                if target not in self._current:
                    record = directory / f"{self._fault.id}.{len(self._processes)}"
                    process = TargetProcess(self._fault, target, record, leases)
                    self._current[target] = process
                    self._processes.append((target, process))
                    tasks.create_task(process.run(remaining_s + SERVICE_START_S), name="fault")
                    self._announce(runner)
                if outside:
                    self._current[target].select(outside.traffic_of(runner.alloc))
                elif self._fault.fault != "freeze":
                    self._current[target].select(traffic_of(self._order, runner.alloc))
            if all(process.settled.is_set() for process in self._current.values()):
                self._begun.set()
            await asyncio.sleep(min(_INTERVAL_S, remaining_s))
        for process in self._current.values():
            process.release()
        self._current.clear()
        if lookups:
            lookups.cancel()

    async def _targets(self) -> dict[Target, AllocRunner]:
        targets: dict[Target, AllocRunner] = {}
        # A container's namespace has a path for each of its processes, so keep the first one that was found.
        known = {(target.alloc_id, target.inode): target for target in self._current}
        for runner in self._allocations():
            try:
                if self._outside and self._fault.fault != "dns":
                    await self._outside.require(runner.alloc)
                for target in await targets_of(self._fault.fault, runner):
                    targets[known.get((target.alloc_id, target.inode), target)] = runner
            except InvalidRequestError as error:
                self.errors.add(error.message)
        room = MAX_TARGETS - sum(
            len(other._current)
            for other in self._neighbors
            if other is not self and other._fault.namespace == self._fault.namespace
        )
        if len(targets) > room:
            self.errors.add(
                f"a namespace's faults are limited to {MAX_TARGETS} tasks or networks on one node; choose one replica"
            )
        return dict(list(targets.items())[:room])

    def _plan_power_cut(self) -> PowerCut:
        targets = [runner.alloc for runner in self._allocations()]
        on_node = [runner.alloc for runner in self._runners().values() if not runner.is_terminal]
        try:
            return plan_power_cut(targets, on_node, self._volumes())
        except InvalidRequestError as error:
            self.errors.add(error.message)
            return PowerCut([], [])

    async def _keep_full(self) -> None:
        volumes = FullVolumes()
        try:
            while (remaining_s := self._ends_at - self._now_s()) > 0:
                plan = self._plan_power_cut()
                await volumes.fill(plan.disks)
                self._disk_count = len(volumes)
                for alloc_id in set(plan.alloc_ids) - self._disk_users:
                    self._disk_users.add(alloc_id)
                    if runner := self._runners().get(alloc_id):
                        self._tell_tasks(runner)
                self._begun.set()
                await asyncio.sleep(min(_INTERVAL_S, remaining_s))
        except OSError as error:
            self.errors.add(f"failed to fill a volume: {error}")
        finally:
            await asyncio.to_thread(volumes.release)

    async def _sync_disks(self) -> None:
        plan = self._plan_power_cut()
        try:
            for disk in plan.disks:
                async with disk.locked():
                    await asyncio.to_thread(disk.sync)
                self._disk_count += 1
        except OSError as error:
            self.errors.add(f"failed to sync a volume: {error}")
        self._disk_users.update(plan.alloc_ids)

    async def _take_down(self) -> None:
        """With StaysDown, restarts wait instead of being killed again, which would use up the restart policy's attempts."""
        if self._fault.fault == POWER_CUT:
            await self._cut_power()
        else:
            await self._kill_all(self._allocations())
        self._begun.set()
        while self._fault.stays_down and (remaining_s := self._ends_at - self._now_s()) > 0:
            # A task may have been starting already, or belong to a replacement.
            await self._kill_all(self._allocations())
            await asyncio.sleep(min(_INTERVAL_S, remaining_s))

    async def _kill_all(self, runners: Iterable[AllocRunner]) -> None:
        tasks = [(runner, task) for runner in runners for task in runner.tasks.values()]
        await asyncio.gather(*(self._kill(runner, task) for runner, task in tasks))

    async def _cut_power(self) -> None:
        """Kill the tasks first, because in a real power cut they never see an I/O error."""
        plan = self._plan_power_cut()
        runners = [self._runners()[alloc_id] for alloc_id in plan.alloc_ids]
        tasks = [(runner, task) for runner in runners for task in runner.tasks.values()]
        try:
            async with contextlib.AsyncExitStack() as locks:
                for disk in plan.disks:
                    await locks.enter_async_context(disk.locked())
                await self._kill_all(runners)
                if any(t.may_have_workload and t.hooked.task.volume_mounts for _, t in tasks):
                    self.errors.add(
                        "a task was still using the volumes, so they were not cut off; try again"
                    )
                    return
                for disk in plan.disks:
                    await asyncio.to_thread(disk.power_off)
                    await asyncio.to_thread(disk.power_on)
                    self._disk_count += 1
        except OSError as error:
            self.errors.add(f"the power cut failed: {error}")

    async def _kill(self, runner: AllocRunner, task: TaskRunner) -> None:
        if self._fault.stays_down and self._ended not in task.start_holds:
            task.start_holds.append(self._ended)
        if not task.is_running:
            return
        started_at = task.state.started_at
        try:
            await task.signal("SIGKILL")
        except NomadError as error:
            self.errors.add(f'failed to kill task "{task.name}": {error.message}')
            return
        for _ in range(int(TIMEOUT_S / _INTERVAL_S)):
            if not task.is_running or task.state.started_at != started_at:
                self._killed.append(runner.alloc.id)
                return
            await asyncio.sleep(_INTERVAL_S)
        self.errors.add(f'task "{task.name}" did not exit within {TIMEOUT_S:g}s of SIGKILL')

    def _announce(self, runner: AllocRunner) -> None:
        """Tell whoever troubleshoots the allocation, once."""
        if sum(target.alloc_id == runner.alloc.id for target, _ in self._processes) == 1:
            self._tell_tasks(runner)

    def _tell_tasks(self, runner: AllocRunner) -> None:
        for task in runner.tasks.values():
            task.hooked.say(
                f"Injecting {self._fault.fault} into {self._fault.target}", kind="Fault"
            )

    def _allocations(self) -> list[AllocRunner]:
        runners, covers = self._runners().values(), self._order.stored.covers
        return [runner for runner in runners if covers(runner.alloc) and not runner.is_terminal]

    def _progress(self) -> ServiceFaultProgress:
        started = {target.alloc_id for target, process in self._processes if process.has_started}
        failures = {
            f"allocation {target.alloc_id[:8]}: {process.error}"
            for target, process in self._processes
            if process.error
        }
        count = self._disk_count if self._fault.fault in DISK_KINDS else len(self._killed)
        return ServiceFaultProgress(
            allocations=tuple(sorted(started.union(self._killed, self._disk_users))),
            count=count + sum(process.count for _, process in self._processes),
            errors=tuple(sorted(self.errors | failures)),
        )
