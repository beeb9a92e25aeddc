"""The base of drivers that run one particular host program as an `exec` task.

They use the settings of `plugin "exec"`, so a job cannot avoid its restrictions by choosing another driver.
"""

import abc
import asyncio
import os
from collections.abc import Mapping
from typing import Any

from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.drivers.base import DriverError, DriverFingerprint, Started, TaskConfig
from nomadpy.agent.drivers.exec import ExecDriver, ExecPolicy
from nomadpy.runtime.clock import Clock


class ExecLayer(ExecDriver, abc.ABC):
    """Translates its tasks into `exec` tasks. Subclasses also implement `validate`."""

    def __init__(self, clock: Clock, policy: ExecPolicy, sandbox: ExecDriver, **more: Any) -> None:
        """sandbox: the `exec` driver, whose runtime probe is shared. more: see ExecDriver."""
        super().__init__(clock, policy, **more)
        self._sandbox = sandbox

    @abc.abstractmethod
    async def _attributes(self) -> dict[str, str]:
        """Return the node attributes that describe the program. Raises DriverError if it is missing."""

    @abc.abstractmethod
    def _as_exec(self, task: TaskConfig) -> TaskConfig:
        """Translate a valid task. Its command must be a host path without symlinks. Blocks. Raises DriverError."""

    async def found_runtime(self) -> str:
        """See ExecDriver."""
        self._runtime = await self._sandbox.found_runtime()
        return self._runtime

    async def fingerprint(self) -> DriverFingerprint:
        """Report the driver as detected if the program is installed and `exec` works."""
        try:
            attributes = await self._attributes()
        except DriverError as error:
            return DriverFingerprint(detected=False, healthy=False, description=error.message)
        sandbox = await super().fingerprint()
        if not sandbox.detected:
            return sandbox
        return DriverFingerprint(
            detected=True, healthy=True, description="Healthy", attributes=attributes
        )

    async def start(self, task: TaskConfig) -> Started:
        """Start the program in a container. Raises DriverError."""
        if errors := self.validate(task.config):
            raise DriverError(f"failed to parse config: {'; '.join(errors)}")
        return await super().start(await asyncio.to_thread(self._as_exec, task))

    def _host_directories(self, task: TaskConfig) -> Mapping[str, str]:
        """Add the program's installation, such as /opt/jdk for /opt/jdk/bin/java, unless the task sees it already."""
        command = task.config["command"]
        if any(is_within(command, path) and path == seen for path, seen in self._chroot.items()):
            return self._chroot
        directory = os.path.dirname(command)
        parent, name = os.path.split(directory)
        home = parent if name == "bin" and parent != "/" else directory
        return {**self._chroot, home: home}
