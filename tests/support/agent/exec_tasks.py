"""Tasks of the exec driver for tests."""

import os
from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.exec import ExecDriver, ExecPolicy
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import plain_tasks
from tests.support.safeguards import lifted_exec_policy


def make_driver(policy: dict[str, Any] | None = None, **kwargs: Any) -> ExecDriver:
    """A driver with only the safeguards in `policy`."""
    settings = lifted_exec_policy() | (policy or {})
    return ExecDriver(SystemClock(), decode(settings, ExecPolicy), core_mhz=2000, **kwargs)


def make_task(root: Path, script: str, **changes: Any) -> TaskConfig:
    """Cgroups are named after the allocation, so its ID must differ between test processes."""
    return plain_tasks.make_task(root, script, alloc_id=f"exec-{os.getpid()}", **changes)


def open_to_all(folder: Path) -> Path:
    """pytest's directories are owner-only, and tasks run as `nobody`."""
    for directory in (folder, *folder.parents):
        if directory.owner() == "root" and directory != Path("/"):
            directory.chmod(directory.stat().st_mode | 0o011)
    return folder


async def run(driver: ExecDriver, task: TaskConfig) -> int:
    """Run a task to completion and return its exit code."""
    await driver.start(task)
    result = await driver.wait(task.id)
    await driver.destroy(task.id)
    return result.exit_code
