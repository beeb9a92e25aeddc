"""Reserve the devices that the scheduler assigned to a task.

Runs on every start, but not when a running task is restored. Reservations do not need to be released.
"""

from nomadpy.agent import task_env
from nomadpy.agent.devices.base import DeviceError
from nomadpy.agent.devices.manager import Devices
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook


class DevicesHook(TaskHook):
    """Reserves the task's devices with their plugins."""

    name = "devices"

    def __init__(self, devices: Devices) -> None:
        self._devices = devices

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        resources = task_env.task_resources(subject.alloc, subject.task.name)
        try:
            reserved = await self._devices.reserve(resources.devices if resources else None)
        except DeviceError as cause:
            raise SetupError(
                f"failed to reserve devices: {cause.message}", recoverable=cause.recoverable
            ) from cause
        return Prepared(device_env=reserved.env, mounts=reserved.mounts, devices=reserved.devices)
