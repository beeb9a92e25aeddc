"""NVIDIA GPU detection with a fake /proc, /sys and nvidia-smi."""

from pathlib import Path

import pytest

from nomadpy.agent.devices.base import DeviceError
from nomadpy.agent.devices.nvidia import NvidiaPlugin, NvidiaSettings, bus_id
from nomadpy.models.jobs.resources import AllocatedDeviceResource, Attribute
from tests.support.agent.agent_world import LoopClock

pytestmark = pytest.mark.real_time

FACTS = {
    "pci.bus_id": "00000000:3B:00.0",
    "uuid": "GPU-1",
    "name": "Tesla T4",
    "driver_version": "535.104",
    "memory.total": "15360",
    "power.limit": "70.00",
    "clocks.max.sm": "1590",
    "clocks.max.mem": "5001",
    "pcie.link.gen.max": "3",
    "pcie.link.width.max": "16",
    "display_mode": "Enabled",
    "persistence_mode": "[N/A]",
    "memory.used": "300",
    "utilization.gpu": "45",
    "utilization.memory": "[Not Supported]",
    "temperature.gpu": "41",
    "power.draw": "30.51",
}


class FakeGpus:
    """Fake kernel directories and a fake nvidia-smi."""

    def __init__(self, directory: Path) -> None:
        self.proc, self.sys = directory / "proc", directory / "sys"
        self.smi = directory / "nvidia-smi"

    def card(self, bus: str, *, vendor: str = "0x10de", kind: str = "0x030200") -> None:
        path = self.sys / "bus/pci/devices" / bus
        path.mkdir(parents=True)
        (path / "vendor").write_text(f"{vendor}\n")
        (path / "class").write_text(f"{kind}\n")

    def driver(self, bus: str, uuid: str, model: str = "Tesla T4") -> None:
        path = self.proc / "driver/nvidia/gpus" / bus
        path.mkdir(parents=True)
        (path / "information").write_text(
            f"Model: \t\t {model}\nIRQ:   \t\t 11\nGPU UUID: \t {uuid}\nBus Location: \t {bus}\nDevice Minor: \t 0\n"
        )

    def set_output(self, *rows: dict[str, str], code: int = 0) -> None:
        """Make nvidia-smi print the queried fields for each GPU, in query order."""
        lines = ["#!/bin/sh", 'columns=$(echo "${1#--query-gpu=}" | tr , " ")']
        for row in rows:
            lines.append('line=""')
            cases = "\n".join(f'    "{name}") value="{value}";;' for name, value in row.items())
            lines.append(
                f'for c in $columns; do\n  case "$c" in\n{cases}\n  esac\n'
                '  line="$line${line:+, }$value"\ndone\necho "$line"'
            )
        lines.append(f"exit {code}")
        self.smi.write_text("\n".join(lines) + "\n")
        self.smi.chmod(0o755)

    def plugin(self, *, smi: bool = True, **settings: object) -> NvidiaPlugin:
        return NvidiaPlugin(
            LoopClock(),
            NvidiaSettings(**settings),  # type: ignore[arg-type]
            proc=self.proc,
            sys=self.sys,
            smi=str(self.smi) if smi else "/nonexistent/nvidia-smi",
        )


@pytest.fixture
def host(tmp_path: Path) -> FakeGpus:
    return FakeGpus(tmp_path)


def allocated_devices(*ids: str) -> AllocatedDeviceResource:
    return AllocatedDeviceResource(
        vendor="nvidia", type="gpu", name="Tesla T4", device_ids=list(ids)
    )


async def test_missing_hardware_or_driver_is_not_an_error(host: FakeGpus) -> None:
    plugin = host.plugin(smi=False)
    assert await plugin.fingerprint() == []
    assert await plugin.stats() == []
    # Another vendor's card, a card without the NVIDIA driver, and an NVIDIA audio device.
    host.card("0000:00:02.0", vendor="0x8086")
    host.card("0000:3b:00.0")
    host.card("0000:3b:00.1", kind="0x040300")
    host.driver("0000:3b:00.1", "GPU-no")
    assert await plugin.fingerprint() == []


async def test_a_gpu_has_the_attributes_of_nomads_plugin(host: FakeGpus) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-????????")
    host.set_output(FACTS)
    (group,) = await host.plugin().fingerprint()
    assert (group.vendor, group.type, group.name) == ("nvidia", "gpu", "Tesla T4")
    assert group.attributes == {
        "memory": Attribute(int_val=15360, unit="MiB"),
        "power": Attribute(int_val=70, unit="W"),
        "cores_clock": Attribute(int_val=1590, unit="MHz"),
        "memory_clock": Attribute(int_val=5001, unit="MHz"),
        "pci_bandwidth": Attribute(int_val=15760, unit="MB/s"),
        "driver_version": Attribute(string_val="535.104"),
        "display_state": Attribute(string_val="Enabled"),
    }
    (device,) = group.instances or []
    assert device.id == "GPU-1"
    assert device.healthy
    assert device.locality is not None
    assert device.locality.pci_bus_id == "0000:3b:00.0"


async def test_gpus_are_detected_without_nvidia_smi(
    host: FakeGpus, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-1")
    monkeypatch.setenv("PATH", "/nonexistent")
    plugin = NvidiaPlugin(LoopClock(), proc=host.proc, sys=host.sys)
    (group,) = await plugin.fingerprint()
    assert group.name == "Tesla T4"
    assert group.attributes is None
    assert [(gpu.id, gpu.healthy) for gpu in group.instances or []] == [("GPU-1", True)]
    assert await plugin.stats() == []


async def test_nvidia_smi_warnings_are_logged_and_its_output_is_used(
    host: FakeGpus, caplog: pytest.LogCaptureFixture
) -> None:
    for bus, uuid in (("0000:3b:00.0", "GPU-1"), ("0000:af:00.0", "GPU-2")):
        host.card(bus)
        host.driver(bus, uuid)
    second = {**FACTS, "pci.bus_id": "00000000:AF:00.0", "uuid": "GPU-2"}
    host.set_output(FACTS, second, code=14)
    text = "WARNING: infoROM is corrupted at gpu 0000:AF:00.0"
    host.smi.write_text(host.smi.read_text().replace("exit 14", f'echo "{text}"\nexit 14'))
    plugin = host.plugin()
    for _ in range(2):
        (group,) = await plugin.fingerprint()
        assert [(d.id, d.healthy) for d in group.instances or []] == [
            ("GPU-1", True),
            ("GPU-2", True),
        ]
    (stats,) = await plugin.stats()
    assert set(stats.instance_stats or {}) == {"GPU-1", "GPU-2"}
    logged = [
        str(record.__dict__) for record in caplog.records if "nvidia-smi" in record.getMessage()
    ]
    assert len(logged) == 1
    assert "exit code 14" in logged[0]
    assert text in logged[0]


async def test_gpus_are_unhealthy_but_keep_their_ids_while_nvidia_smi_fails(host: FakeGpus) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-????????")
    host.set_output(FACTS)
    plugin = host.plugin()
    (before,) = await plugin.fingerprint()
    host.set_output(code=15)
    (after,) = await plugin.fingerprint()
    (device,) = after.instances or []
    assert (device.id, device.healthy) == ("GPU-1", False)
    assert device.health_description == "nvidia-smi exited with code 15"
    assert after.attributes == before.attributes
    with pytest.raises(DeviceError):
        await plugin.stats()
    host.set_output(FACTS)
    assert await plugin.fingerprint() == [before]


async def test_only_the_gpu_that_fell_off_the_bus_is_unhealthy(host: FakeGpus) -> None:
    for bus, uuid in (("0000:3b:00.0", "GPU-1"), ("0000:af:00.0", "GPU-2")):
        host.card(bus)
        host.driver(bus, uuid)
    host.set_output(FACTS)
    groups = await host.plugin().fingerprint()
    gpus = {gpu.id: gpu for group in groups for gpu in group.instances or []}
    assert gpus["GPU-1"].healthy
    assert not gpus["GPU-2"].healthy
    assert gpus["GPU-2"].health_description == "nvidia-smi does not list this GPU"


async def test_gpus_are_grouped_by_model_unless_ignored(host: FakeGpus) -> None:
    rows = []
    for number, bus in enumerate(("0000:3b:00.0", "0000:af:00.0", "0000:d8:00.0"), 1):
        host.card(bus)
        host.driver(bus, f"GPU-{number}")
        rows.append({**FACTS, "pci.bus_id": f"0000{bus.upper()}", "uuid": f"GPU-{number}"})
    host.set_output(*rows)
    plugin = host.plugin(ignored_gpu_ids=["GPU-2"])
    (group,) = await plugin.fingerprint()
    assert [gpu.id for gpu in group.instances or []] == ["GPU-1", "GPU-3"]
    (measured,) = await plugin.stats()
    assert sorted(measured.instance_stats or {}) == ["GPU-1", "GPU-3"]
    with pytest.raises(DeviceError, match="NVIDIA GPU 'GPU-2' not found"):
        await plugin.reserve([allocated_devices("GPU-2")])


async def test_a_reservation_sets_the_nvidia_runtime_variable(host: FakeGpus) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-1")
    host.set_output(FACTS)
    plugin = host.plugin()
    await plugin.fingerprint()
    reservation = await plugin.reserve([allocated_devices("GPU-1")])
    assert reservation.env == {"NVIDIA_VISIBLE_DEVICES": "GPU-1"}
    assert (reservation.mounts, reservation.devices) == ([], [])


async def test_a_reservation_has_only_its_own_device_nodes(host: FakeGpus, tmp_path) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-1")
    with (host.proc / "driver/nvidia/gpus/0000:3b:00.0/information").open("a") as file:
        file.write("\nDevice Minor: \t 3\n")
    host.set_output(FACTS)
    for name in ("nvidia0", "nvidia3", "nvidiactl"):
        (tmp_path / name).touch()
    plugin = NvidiaPlugin(
        LoopClock(), proc=host.proc, sys=host.sys, dev=tmp_path, smi=str(host.smi)
    )
    await plugin.fingerprint()
    reservation = await plugin.reserve([allocated_devices("GPU-1")])
    assert [node.task_path for node in reservation.devices] == ["/dev/nvidia3", "/dev/nvidiactl"]


async def test_stats_have_the_names_and_units_of_nomads_plugin(host: FakeGpus) -> None:
    host.card("0000:3b:00.0")
    host.driver("0000:3b:00.0", "GPU-1")
    host.set_output(FACTS)
    (group,) = await host.plugin().stats()
    stats = (group.instance_stats or {})["GPU-1"]
    assert stats.summary is not None
    assert (stats.summary.int_numerator_val, stats.summary.int_denominator_val) == (300, 15360)
    assert stats.summary.unit == "MiB"
    assert stats.stats is not None
    attributes = stats.stats.attributes or {}
    assert sorted(attributes) == ["GPU utilization", "Memory state", "Power usage", "Temperature"]
    assert (attributes["Power usage"].int_numerator_val, attributes["Power usage"].unit) == (
        31,
        "W",
    )
    assert stats.timestamp.startswith("20")


def test_bus_ids_are_normalized() -> None:
    assert bus_id("00000000:3B:00.0") == "0000:3b:00.0"
    assert bus_id("0000:3b:00.0") == "0000:3b:00.0"
    assert bus_id("3b:00.0") == "0000:3b:00.0"
    assert bus_id("1:3b:00.0") == "0001:3b:00.0"
