"""The `qemu` driver: runs a virtual machine, with QEMU isolated like an `exec` task."""

import asyncio
import glob
import os
import re
import shutil
import socket
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir import mounts
from nomadpy.agent.alloc_dir.mount_stage import opened_exactly
from nomadpy.agent.drivers.base import DriverError, TaskConfig, TaskVolume
from nomadpy.agent.drivers.config_schema import decode, problems
from nomadpy.agent.drivers.exec import ExecDriver
from nomadpy.agent.drivers.exec_layer import ExecLayer
from nomadpy.agent.drivers.isolation.container_spec import Container
from nomadpy.agent.drivers.qemu import command_line
from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig
from nomadpy.runtime import logs, programs
from nomadpy.runtime.clock import Clock

log = logs.get(__name__)

OVERHEAD_MB = 256
"""What QEMU itself may use on top of the guest's memory."""
MONITOR_TIMEOUT_S = 2.0
KVM = "/dev/kvm"
_PREFIX = "qemu-system-"
# QEMU replaces a TMPDIR of exactly /tmp with /var/tmp, which tasks do not have.
_TMPDIR = "/tmp/."  # noqa: S108 - in the container


class QemuDriver(ExecLayer):
    """Runs virtual machines."""

    name = "qemu"

    def __init__(self, clock: Clock, policy: QemuPolicy, sandbox: ExecDriver, **more: Any) -> None:
        """See ExecLayer. Raises ValueError for an invalid policy."""
        for path in policy.image_paths:
            if not os.path.isabs(path) or not os.path.normpath(path).strip("/"):
                raise ValueError(f"image_paths: {path!r} must be an absolute path other than /")
        super().__init__(clock, sandbox.policy, sandbox, **more)
        self._allowlists = policy
        self._versions: dict[tuple[str, int], str] = {}

    def validate(self, config: dict[str, Any]) -> list[str]:
        """Return every error in a task's config."""
        return problems(config, QemuTaskConfig) or command_line.config_errors(
            decode(config, QemuTaskConfig), self._allowlists
        )

    async def stop(self, task_id: str, *, signal: str, timeout_s: float) -> None:
        """With `graceful_shutdown`, press the VM's power button instead of sending the signal."""
        task = self._find(task_id).config
        if await asyncio.to_thread(_power_down, task):
            try:
                async with asyncio.timeout(timeout_s):
                    await self.wait(task_id)
            except TimeoutError:
                log.warning("VM did not shut down within kill_timeout", task=task_id)
                signal = "SIGKILL"
            else:
                return
        await super().stop(task_id, signal=signal, timeout_s=timeout_s)

    async def _attributes(self) -> dict[str, str]:
        emulators = await asyncio.to_thread(self._emulators)
        if not emulators:
            raise DriverError(f"no allowed {_PREFIX}* program is on the agent's PATH")
        program = emulators.get("x86_64") or emulators[min(emulators)]
        key = program, (await asyncio.to_thread(os.stat, program)).st_mtime_ns
        if key not in self._versions:
            self._versions = {key: await _version(program)}
        return {
            "driver.qemu.version": self._versions[key],
            "driver.qemu.emulators": ",".join(sorted(emulators)),
        }

    def _emulators(self) -> dict[str, str]:
        """The allowed emulators on PATH by name. Blocks."""
        allowed = self._allowlists.emulators_allowlist
        emulators = {
            os.path.basename(path).removeprefix(_PREFIX): path
            for directory in reversed(os.get_exec_path())
            for path in glob.glob(os.path.join(glob.escape(directory), f"{_PREFIX}*"))
            if os.access(path, os.X_OK)
        }
        return {name: path for name, path in emulators.items() if not allowed or name in allowed}

    def _as_exec(self, task: TaskConfig) -> TaskConfig:
        config = decode(task.config, QemuTaskConfig)
        image, directory = command_line.image_of(config, task, self._allowlists)
        args = command_line.arguments(config, task, image)
        program = shutil.which(f"{_PREFIX}{config.emulator}")
        if program is None:
            raise DriverError(
                f"emulator {config.emulator!r} is not installed on this node: add a constraint on"
                " ${attr.driver.qemu.emulators}"
            )
        if config.accelerator == "kvm" and not os.path.exists(KVM):
            raise DriverError(f'accelerator "kvm" needs {KVM}, which this node lacks: use "tcg"')
        images = [TaskVolume(name="image_paths", path=directory, target=directory)]
        return msgspec.structs.replace(
            task,
            config={"command": os.path.realpath(program), "args": args},
            env={**task.env, "TMPDIR": _TMPDIR},
            volumes=[*(images if directory else ()), *task.volumes],
        )

    def _container(self, container: Container) -> Container:
        limits = container.limits
        if limits.memory_mb:
            limits = msgspec.structs.replace(limits, memory_mb=limits.memory_mb + OVERHEAD_MB)
        has_kvm = any(device.host_path == KVM for device in container.devices)
        wants_kvm = "-enable-kvm" in container.args and not has_kvm
        return msgspec.structs.replace(
            container, limits=limits, own_devices=[KVM] if wants_kvm else []
        )


async def _version(program: str) -> str:
    """Raises DriverError."""
    # The registry cancels a fingerprint that takes too long.
    done = await programs.run_async([program, "--version"], None)
    output = done.stdout + done.stderr
    match = re.search(r"version (\d[\d.]*)", output)
    if done.returncode or match is None:
        raise DriverError(f"`{program} --version` failed: {output.strip()[:200]}")
    return match[1]


def _power_down(task: TaskConfig) -> bool:
    """Send the ACPI power button event. False if the VM has no monitor that accepts it. Blocks."""
    path = os.path.join(os.path.realpath(task.paths.task), command_line.MONITOR_SOCKET)
    try:
        # The task could replace the socket with a symlink. The descriptor also keeps the address short enough.
        with opened_exactly(path) as file, socket.socket(socket.AF_UNIX) as monitor:
            monitor.settimeout(MONITOR_TIMEOUT_S)
            monitor.connect(mounts.path_of(file))
            # QEMU may discard the input of a client that has disconnected, so wait for the next prompt.
            monitor.sendall(b"system_powerdown\n")
            received = b""
            while received.count(b"(qemu)") < 2 and len(received) < 4096:
                if not (chunk := monitor.recv(4096)):
                    break
                received += chunk
    except FileNotFoundError:
        return False
    except TimeoutError:
        # Another client holds the monitor. The command stays queued, and kill_timeout still applies.
        return True
    except OSError as error:
        log.warning("failed to request a graceful VM shutdown", task=task.id, error=str(error))
        return False
    return True
