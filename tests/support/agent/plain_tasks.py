"""Helpers for raw_exec tasks: an allocation directory, logs and polling."""

import os
from pathlib import Path

from nomadpy.agent.drivers.base import TaskConfig, TaskPaths
from nomadpy.agent.drivers.raw_exec import RawExecDriver, RawExecPolicy
from nomadpy.runtime.clock import SystemClock

# Cgroups are named after this ID, and other test processes use the driver concurrently.
ALLOC = f"a1{os.environ.get('PYTEST_XDIST_WORKER', '')}"


def make_task(root: Path, script: str, **changes: object) -> TaskConfig:
    alloc = root / ALLOC
    for part in ("alloc/logs", "web/local", "web/secrets"):
        (alloc / part).mkdir(parents=True, exist_ok=True)
    values: dict[str, object] = {
        "id": f"{ALLOC}/web",
        "alloc_id": ALLOC,
        "task": "web",
        "namespace": "default",
        "job_id": "j",
        "group": "g",
        "config": {"command": "/bin/sh", "args": ["-c", script]},
        "env": {"NOMAD_TASK_NAME": "web"},
        "paths": TaskPaths(
            alloc=str(alloc / "alloc"),
            task=str(alloc / "web"),
            local=str(alloc / "web/local"),
            secrets=str(alloc / "web/secrets"),
            logs=str(alloc / "alloc/logs"),
        ),
    }
    values.update(changes)
    return TaskConfig(**values)  # type: ignore[arg-type]


def make_driver(**changes: object) -> RawExecDriver:
    return RawExecDriver(SystemClock(), RawExecPolicy(enabled=True), core_mhz=2000, **changes)  # type: ignore[arg-type]


def log_text(root: Path, stream: str = "stdout") -> str:
    files = sorted(
        (root / f"{ALLOC}/alloc/logs").glob(f"web.{stream}.*"), key=lambda p: int(p.suffix[1:])
    )
    return "".join(f.read_text() for f in files)


def is_alive(pid: int) -> bool:
    """Whether a process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError:
        return False
