"""Hold back a task while a process that should have exited can still write to one of its volumes."""

import asyncio
import os
from collections.abc import Callable, Sequence

from nomadpy.agent.drivers.supervisor import process
from nomadpy.agent.orphans import processes
from nomadpy.agent.orphans.processes import Writer
from nomadpy.agent.orphans.sweep import OrphanSweep
from nomadpy.runtime.backoff import Backoff

_FIRST_RETRY_S = 0.25
_MAX_RETRY_S = 10.0


async def wait_for_stale_writers(
    sweep: OrphanSweep, alloc_id: str, volumes: Sequence[str], notify: Callable[[str], None]
) -> None:
    """Return once only running tasks have the volumes, which are host paths or names of Docker volumes."""
    alloc_dir = os.path.dirname(sweep.directories.root(alloc_id))
    backoff, reported = Backoff(first_s=_FIRST_RETRY_S, most_s=_MAX_RETRY_S), None
    while True:
        await sweep.sweep()
        writers = await asyncio.to_thread(_writers, sweep, alloc_dir, volumes)
        stale = next((writer for writer in writers if _is_stale(sweep, writer)), None)
        if stale is None:
            return
        if stale != reported:
            reported = stale
            notify(
                f"Waiting for volume {stale.volume}: process {stale.pid} of a stopped task in allocation"
                f" {stale.alloc_id[:8]} still has it. If this persists, stop that process on the node"
            )
        await sweep.sweep_containers()
        await asyncio.sleep(backoff.next_s())


def _writers(sweep: OrphanSweep, alloc_dir: str, volumes: Sequence[str]) -> list[Writer]:
    unkillable = [
        Writer(pid, attempt.alloc_id, attempt.task, volume)
        for attempt, paths in sweep.survivors.items()
        for pid in process.cgroup_pids(paths)
        for volume in volumes
        if processes.has_open(pid, volume)
    ]
    return [*unkillable, *processes.container_writers(alloc_dir, volumes)]


def _is_stale(sweep: OrphanSweep, writer: Writer) -> bool:
    runner = sweep.task_runner(writer.alloc_id, writer.task)
    return runner is None or not runner.may_have_workload
