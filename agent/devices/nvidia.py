"""Discover NVIDIA GPUs through the kernel, and collect stats with `nvidia-smi` if it is installed.

A GPU is detected once it appears in /proc/driver/nvidia/gpus. Missing hardware or a missing driver is not an error.
Attribute and stat names and units match Nomad's NVIDIA plugin. GPUs partitioned with MIG are treated as whole GPUs.
"""

import asyncio
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from nomadpy.agent.devices.base import DeviceError, Reservation
from nomadpy.agent.drivers.base import TaskDevice
from nomadpy.models import gotime
from nomadpy.models.jobs.resources import AllocatedDeviceResource, Attribute
from nomadpy.models.nodes.node import NodeDevice, NodeDeviceLocality, NodeDeviceResource
from nomadpy.models.nodes.stats import DeviceGroupStats, DeviceStats, StatObject, StatValue
from nomadpy.runtime import logs, programs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.files import presence

log = logs.get(__name__)

VENDOR, TYPE = "nvidia", "gpu"
VISIBLE = "NVIDIA_VISIBLE_DEVICES"
SMI_TIMEOUT_S = 10.0
_MAX_STDERR = 500

_PCI_VENDOR = "0x10de"
_DISPLAY_CLASS = "0x03"
_UNKNOWN_MODEL = "unknown"
_SHARED_NODES = ["nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"]
_FACTS = (
    "pci.bus_id uuid name driver_version memory.total power.limit clocks.max.sm clocks.max.mem pcie.link.gen.max "
    "pcie.link.width.max display_mode persistence_mode"
).split()
_STAT_FIELDS = (
    "pci.bus_id uuid name memory.used memory.total utilization.gpu utilization.memory temperature.gpu power.draw power.limit"
).split()
# MB/s per lane, by PCI Express generation.
_LANE_MB_S = {1: 250, 2: 500, 3: 985, 4: 1969, 5: 3938, 6: 7877}

Row = Mapping[str, str]
"""nvidia-smi's values for one GPU, by column name. Unknown values are omitted."""


class NvidiaSettings(msgspec.Struct, frozen=True, kw_only=True):
    """NVIDIA plugin settings. ignored_gpu_ids: GPUs withheld from tasks. period_s: the fingerprint interval."""

    enabled: bool = True
    ignored_gpu_ids: list[str] = []
    period_s: float = 60.0


class _Gpu(msgspec.Struct, frozen=True):
    """One GPU as the kernel shows it. bus: `0000:3b:00.0`."""

    bus: str
    uuid: str
    model: str
    minor: str
    """The number in the name of its device node."""


class NvidiaPlugin:
    """The NVIDIA GPUs of this host."""

    name = "nvidia"

    def __init__(
        self,
        clock: Clock,
        settings: NvidiaSettings | None = None,
        *,
        proc: Path = Path("/proc"),
        sys: Path = Path("/sys"),
        dev: Path = Path("/dev"),
        smi: str | None = None,
    ) -> None:
        """proc, sys, dev: overridden in tests. smi: the path of nvidia-smi; None searches PATH."""
        self._clock = clock
        self._settings = settings or NvidiaSettings()
        self._proc = proc
        self._sys = sys
        self._dev = dev
        self._smi = smi
        self._minors: dict[str, str] = {}
        """By the ID of each GPU that tasks can use."""
        # The last nvidia-smi result, so that a GPU keeps its ID and attributes while the program is failing.
        self._rows: dict[str, Row] = {}
        self._warning = ""

    @property
    def interval_s(self) -> float:
        """See DevicePlugin."""
        return self._settings.period_s

    async def fingerprint(self) -> list[NodeDeviceResource]:
        """See DevicePlugin. GPUs with the same model and attributes form one group."""
        gpus = await asyncio.to_thread(self._gpus)
        if not gpus:
            self._minors = {}
            return []
        health_error = ""
        try:
            rows = await self._query_smi(_FACTS)
            self._rows = rows or {}
        except DeviceError as error:
            rows, health_error = None, error.message
        groups: dict[tuple[str, tuple[tuple[str, str], ...]], NodeDeviceResource] = {}
        minors = {}
        for gpu in gpus:
            row = self._rows.get(gpu.bus, {})
            unlisted = rows is not None and not row
            device = _device(gpu, row, health_error=_UNLISTED if unlisted else health_error)
            if device.id in self._settings.ignored_gpu_ids:
                continue
            minors[device.id] = gpu.minor
            model = row.get("name") or gpu.model or _UNKNOWN_MODEL
            attributes = _attributes(row)
            key = (model, tuple(sorted((k, repr(v)) for k, v in attributes.items())))
            group = groups.get(key) or NodeDeviceResource(
                vendor=VENDOR, type=TYPE, name=model, instances=[], attributes=attributes or None
            )
            groups[key] = msgspec.structs.replace(
                group, instances=[*(group.instances or ()), device]
            )
        self._minors = minors
        return list(groups.values())

    async def reserve(self, wanted: Sequence[AllocatedDeviceResource]) -> Reservation:
        """Return the variable that tells NVIDIA's container runtime and CUDA which GPUs the task has, and their nodes.

        Docker must know the nodes too. Otherwise, a change to the container's limits or a reload of systemd revokes the
        access that NVIDIA's toolkit before version 1.18 granted.
        """
        ids = [device for assigned in wanted for device in assigned.device_ids or ()]
        for device in ids:
            if device not in self._minors:
                raise DeviceError(f"NVIDIA GPU {device!r} not found")
        names = [f"nvidia{self._minors[device]}" for device in ids] + _SHARED_NODES
        nodes = [
            TaskDevice(host_path=str(self._dev / name), task_path=f"/dev/{name}", permissions="rw")
            for name in dict.fromkeys(names)
            if presence.exists(self._dev / name)
        ]
        return Reservation(env={VISIBLE: ",".join(dict.fromkeys(ids))}, devices=nodes)

    async def stats(self) -> list[DeviceGroupStats]:
        """Memory, utilization, temperature and power of each GPU; [] without nvidia-smi."""
        gpus = await asyncio.to_thread(self._gpus)
        rows = await self._query_smi(_STAT_FIELDS) if gpus else None
        if not rows:
            return []
        timestamp = gotime.from_ns(self._clock.now_ns())
        by_model: dict[str, dict[str, DeviceStats]] = {}
        models = {
            gpu.bus: rows.get(gpu.bus, {}).get("name") or gpu.model or _UNKNOWN_MODEL
            for gpu in gpus
        }
        for bus, row in rows.items():
            uuid = row.get("uuid", bus)
            if bus in models and uuid not in self._settings.ignored_gpu_ids:
                by_model.setdefault(models[bus], {})[uuid] = _stats(row, timestamp)
        return [
            DeviceGroupStats(vendor=VENDOR, type=TYPE, name=model, instance_stats=instance_stats)
            for model, instance_stats in by_model.items()
        ]

    async def close(self) -> None:
        """There is nothing to release."""

    # -- discovery ---------------------------------------------------------------------------------

    def _gpus(self) -> list[_Gpu]:
        """The NVIDIA display controllers bound to the NVIDIA driver, by bus."""
        held = self._driver_gpus()
        gpus: list[_Gpu] = []
        for directory in _list_directory(self._sys / "bus/pci/devices"):
            vendor, kind = _read(directory / "vendor"), _read(directory / "class")
            bus = bus_id(directory.name)
            if vendor == _PCI_VENDOR and kind.startswith(_DISPLAY_CLASS) and bus in held:
                gpus.append(held[bus])
        return sorted(gpus, key=lambda gpu: gpu.bus)

    def _driver_gpus(self) -> dict[str, _Gpu]:
        gpus: dict[str, _Gpu] = {}
        for directory in _list_directory(self._proc / "driver/nvidia/gpus"):
            facts = {
                name.strip(): value.strip()
                for name, colon, value in (
                    line.partition(":") for line in _read(directory / "information").splitlines()
                )
                if colon
            }
            bus = bus_id(directory.name)
            uuid = facts.get("GPU UUID", "")
            # The driver shows question marks until something has used the GPU.
            gpus[bus] = _Gpu(
                bus,
                "" if "?" in uuid else uuid,
                facts.get("Model", ""),
                facts.get("Device Minor", ""),
            )
        return gpus

    async def _query_smi(self, columns: Sequence[str]) -> dict[str, Row] | None:
        """Return nvidia-smi's values by bus, or None if it is not installed. Raises DeviceError if it returns no data.

        It can also print valid data and then exit nonzero as a warning, for example about a GPU's corrupt infoROM.
        """
        program = self._smi or await asyncio.to_thread(shutil.which, "nvidia-smi")
        if program is None:
            return None
        try:
            code, output, stderr = await _run(
                program,
                f"--query-gpu={','.join(columns)}",
                "--format=csv,noheader,nounits",
            )
        except TimeoutError as error:
            raise DeviceError("nvidia-smi is not responding") from error
        except OSError as error:
            raise DeviceError(f"cannot run nvidia-smi: {error.strerror}") from error
        rows = _rows(output, columns)
        if code and not rows:
            raise DeviceError(f"nvidia-smi exited with code {code}")
        warning = f"exit code {code}: {stderr or _non_gpu_lines(output, columns)}" if code else ""
        if warning and warning != self._warning:
            log.warning("nvidia-smi reported a warning", reason=warning[:_MAX_STDERR])
        self._warning = warning
        return rows


_UNLISTED = "nvidia-smi does not list this GPU"


def bus_id(text: str) -> str:
    """Normalize a PCI bus ID to lowercase with a four-digit domain: `00000000:3B:00.0` becomes `0000:3b:00.0`."""
    domain, colon, rest = text.strip().lower().partition(":")
    if ":" not in rest:
        # An ID without a domain has only one colon.
        return f"0000:{domain}{colon}{rest}"
    return f"{domain[-4:].rjust(4, '0')}:{rest}"


def _device(gpu: _Gpu, row: Row, *, health_error: str) -> NodeDevice:
    return NodeDevice(
        id=row.get("uuid") or gpu.uuid or gpu.bus,
        healthy=not health_error,
        health_description=health_error,
        locality=NodeDeviceLocality(pci_bus_id=gpu.bus),
    )


def _attributes(row: Row) -> dict[str, Attribute]:
    attributes: dict[str, Attribute] = {}
    for name, column, unit in (
        ("memory", "memory.total", "MiB"),
        ("power", "power.limit", "W"),
        ("cores_clock", "clocks.max.sm", "MHz"),
        ("memory_clock", "clocks.max.mem", "MHz"),
    ):
        amount = _number(row.get(column, ""))
        if amount is not None:
            attributes[name] = Attribute(int_val=int(amount), unit=unit)
    generation, width = (
        _number(row.get(f"pcie.link.{field}.max", "")) for field in ("gen", "width")
    )
    if generation is not None and width and int(generation) in _LANE_MB_S:
        attributes["pci_bandwidth"] = Attribute(
            int_val=_LANE_MB_S[int(generation)] * int(width), unit="MB/s"
        )
    for name, column in (
        ("driver_version", "driver_version"),
        ("display_state", "display_mode"),
        ("persistence_mode", "persistence_mode"),
    ):
        if column in row:
            attributes[name] = Attribute(string_val=row[column])
    return attributes


def _stats(row: Row, timestamp: str) -> DeviceStats:
    memory = _stat_value(row, "memory.used", "MiB", "UsedMemory / TotalMemory", of="memory.total")
    values = {
        "Memory state": memory,
        "GPU utilization": _stat_value(row, "utilization.gpu", "%", "Percent of time in use"),
        "Memory utilization": _stat_value(
            row, "utilization.memory", "%", "Percent of time that memory was read or written"
        ),
        "Temperature": _stat_value(row, "temperature.gpu", "C", "Temperature of the GPU"),
        "Power usage": _stat_value(
            row,
            "power.draw",
            "W",
            "Power draw of the GPU and its memory / power limit",
            of="power.limit",
        ),
    }
    return DeviceStats(
        summary=memory,
        stats=StatObject(attributes={n: v for n, v in values.items() if v is not None}),
        timestamp=timestamp,
    )


def _stat_value(row: Row, column: str, unit: str, text: str, *, of: str = "") -> StatValue | None:
    value = _number(row.get(column, ""))
    if value is None:
        return None
    maximum = _number(row.get(of, "")) if of else None
    return StatValue(
        int_numerator_val=round(value),
        int_denominator_val=None if maximum is None else round(maximum),
        unit=unit,
        desc=text,
    )


def _rows(output: str, columns: Sequence[str]) -> dict[str, Row]:
    rows: dict[str, Row] = {}
    for line in output.splitlines():
        values = [value.strip() for value in line.split(",")]
        if len(values) != len(columns):
            continue
        row = {
            column: value
            for column, value in zip(columns, values, strict=True)
            # `[N/A]`, `[Not Supported]`, `[Unknown Error]`
            if value and not value.startswith("[") and value != "N/A"
        }
        if "pci.bus_id" in row:
            rows[bus_id(row["pci.bus_id"])] = row
    return rows


def _number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None


def _non_gpu_lines(output: str, columns: Sequence[str]) -> str:
    return " ".join(x.strip() for x in output.splitlines() if x.count(",") + 1 != len(columns))


async def _run(*command: str) -> tuple[int, str, str]:
    """Run a command and return its exit code, stdout and stderr. Raises OSError, TimeoutError."""
    done = await programs.run_async(command, SMI_TIMEOUT_S)
    return done.returncode, done.stdout, done.stderr.strip()


def _list_directory(path: Path) -> list[Path]:
    try:
        return sorted(path.iterdir())
    except OSError:
        return []


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
