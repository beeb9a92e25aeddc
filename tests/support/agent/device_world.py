"""A scripted device plugin."""

import asyncio
from collections.abc import Sequence

from nomadpy.agent.devices.base import Reservation
from nomadpy.agent.drivers.base import TaskDevice
from nomadpy.models.jobs.resources import AllocatedDeviceResource
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats, DeviceStats


class ScriptedPlugin:
    """Reports the devices that the test sets."""

    interval_s = 10.0

    def __init__(self, name: str, *ids: str) -> None:
        self.name = name
        self.groups = [
            NodeDeviceResource(
                vendor="acme",
                type="gpu",
                name="T4",
                instances=[NodeDevice(id=device_id, healthy=True) for device_id in ids],
            )
        ]
        self.error: Exception | None = None
        self.slow_s = 0.0
        self.fingerprint_count = self.measured = 0
        self.reserve_error: Exception | None = None
        self.reserved: list[list[str]] = []

    async def fingerprint(self) -> list[NodeDeviceResource]:
        self.fingerprint_count += 1
        await asyncio.sleep(self.slow_s)
        if self.error is not None:
            raise self.error
        return self.groups

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource]) -> Reservation:
        self.reserved.append([device_id for part in wanted for device_id in part.device_ids or ()])
        if self.reserve_error is not None:
            raise self.reserve_error
        path = f"/dev/{self.name}"
        return Reservation(
            env={f"OF_{self.name}": "1"}, devices=[TaskDevice(host_path=path, task_path=path)]
        )

    async def stats(self) -> list[DeviceGroupStats]:
        self.measured += 1
        if self.error is not None:
            raise self.error
        ids = [instance.id for instance in self.groups[0].instances or ()]
        return [
            DeviceGroupStats(
                vendor="acme",
                type="gpu",
                name="T4",
                instance_stats={device_id: DeviceStats() for device_id in ids},
            )
        ]

    async def close(self) -> None:
        self.name = "closed"


def allocated_devices(*ids: str) -> AllocatedDeviceResource:
    return AllocatedDeviceResource(vendor="acme", type="gpu", name="T4", device_ids=list(ids))
