"""Helpers for Docker driver tasks: an allocation directory, logs and polling."""

from pathlib import Path
from typing import Any

from nomadpy.agent.drivers.base import TaskConfig, TaskPaths
from nomadpy.agent.drivers.docker.driver import DockerDriver
from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedTaskResources,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.docker_daemon import IMAGE


def make_driver(endpoint: str, **policy: Any) -> DockerDriver:
    return DockerDriver(SystemClock(), DockerPolicy(endpoint=endpoint, **policy), core_mhz=2000)


def make_task(root: Path, script: str, **changes: Any) -> TaskConfig:
    # Container names are global to a daemon, so each test directory gets its own allocation.
    file = root / "alloc-id"
    if not file.exists():
        root.mkdir(parents=True, exist_ok=True)
        file.write_text(SystemEntropy().uuid())
    alloc_id = file.read_text()
    for part in ("alloc/logs", "web/local", "web/secrets"):
        (root / part).mkdir(parents=True, exist_ok=True)
    extra = changes.pop("more", {})
    values: dict[str, Any] = {
        "id": f"{alloc_id}/web",
        "alloc_id": alloc_id,
        "task": "web",
        "namespace": "default",
        "job_id": "j",
        "group": "g",
        "config": {"image": IMAGE, "command": "sh", "args": ["-c", script], **extra},
        "env": {"NOMAD_TASK_DIR": "/local", "GREETING": "hi"},
        "resources": AllocatedTaskResources(
            cpu=AllocatedCpuResources(cpu_shares=100), memory=AllocatedMemoryResources(memory_mb=32)
        ),
        "paths": TaskPaths(
            alloc=str(root / "alloc"),
            task=str(root / "web"),
            local=str(root / "web/local"),
            secrets=str(root / "web/secrets"),
            logs=str(root / "alloc/logs"),
        ),
    }
    values.update(changes)
    return TaskConfig(**values)


def log_text(root: Path, stream: str = "stdout") -> str:
    files = sorted((root / "alloc/logs").glob(f"web.{stream}.*"), key=lambda p: int(p.suffix[1:]))
    return "".join(f.read_text() for f in files)
