"""The `java` driver: runs a JAR file or a class on the host's Java runtime, isolated like an `exec` task."""

import asyncio
from typing import Any

import msgspec

from nomadpy.agent.drivers.base import TaskConfig
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.exec import ExecDriver
from nomadpy.agent.drivers.exec_layer import ExecLayer
from nomadpy.agent.drivers.java import installation
from nomadpy.agent.drivers.java.config import JavaPolicy, JavaTaskConfig
from nomadpy.runtime.clock import Clock

_EXEC_OPTIONS = ("work_dir", "pid_mode", "ipc_mode", "cap_add", "cap_drop", "pids_limit")


class JavaDriver(ExecLayer):
    """Runs JVMs."""

    name = "java"

    def __init__(self, clock: Clock, policy: JavaPolicy, sandbox: ExecDriver, **more: Any) -> None:
        """See ExecLayer. Raises ValueError for an invalid policy."""
        overrides = {k: v for k, v in msgspec.structs.asdict(policy).items() if v is not None}
        super().__init__(
            clock, msgspec.structs.replace(sandbox.policy, **overrides), sandbox, **more
        )

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every error in a task's config."""
        if errors := problems(config, JavaTaskConfig):
            return errors
        parsed = decode(config, JavaTaskConfig)
        if not (parsed.jar_path or parsed.class_):
            errors.append("jar_path or class is required")
        return errors + self._exec_errors(_exec_config(parsed, "java"))

    async def _attributes(self) -> dict[str, str]:
        return await asyncio.to_thread(installation.attributes)

    def _as_exec(self, task: TaskConfig) -> TaskConfig:
        config = _exec_config(decode(task.config, JavaTaskConfig), installation.find_java())
        return msgspec.structs.replace(task, config=config)


def _exec_config(config: JavaTaskConfig, java: str) -> dict[str, Any]:
    shared = {name: getattr(config, name) for name in _EXEC_OPTIONS}
    return {"command": java, "args": config.arguments(), **shared}
