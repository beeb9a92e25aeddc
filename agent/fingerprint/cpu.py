"""Detect CPU cores, frequency and NUMA nodes, and compute the MHz available to tasks.

Uses the rated or maximum frequency, because the current frequency varies with load and a node's capacity must not.
"""

import functools
import os
import platform
import re

from nomadpy.agent.fingerprint.parts import (
    FingerprintConfig,
    Part,
    file_text,
    format_ids,
    parse_ids,
)
from nomadpy.models.nodes.node import NodeCore, NodeCpuResources, NodeProcessors, NodeTopology
from nomadpy.runtime import logs

log = logs.get(__name__)

# A fallback for hosts that report no frequency (some virtual machines), so that jobs can be placed.
GUESS_MHZ = 1000
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}
_SYSTEM = "/sys/devices/system"


def architecture() -> str:
    """The architecture as Go names it."""
    machine = platform.machine()
    return _ARCHITECTURES.get(machine, machine)


def core_mhz() -> float:
    """Speed of one core, for turning percentages into ticks."""
    cores = _cores(_nodes())
    return sum(_speed(core) for core in cores) / len(cores)


def host_cores(config: FingerprintConfig) -> frozenset[int]:
    """Return the cores that no task may use: the reserved ones, and those outside `reservable_cores`."""
    present = frozenset(os.sched_getaffinity(0))
    reservable = present.intersection(parse_ids(config.reservable_cores)) or present
    return present - reservable.difference(parse_ids(config.reserved_cores))


def missing_cores(*lists: str) -> str:
    """Return the cores in lists such as "0-3,6" that this process cannot run on, in the same form."""
    listed = {core for text in lists for core in parse_ids(text)}
    return format_ids(sorted(listed - os.sched_getaffinity(0)))


def warn_of_missing_cores(config: FingerprintConfig) -> None:
    """Log the configured cores that this process cannot run on."""
    if missing := missing_cores(config.reservable_cores, config.reserved_cores):
        log.warning(
            "reservable_cores or reserved.cores lists cores that this host lacks; ignoring them",
            cores=missing,
        )


def fingerprint(config: FingerprintConfig) -> Part:
    """Read /proc/cpuinfo and /sys. This runs no benchmark, so it takes about a millisecond."""
    nodes = _nodes()
    cores = _cores(nodes)
    speed = max(_speed(core) for core in cores)
    total = config.cpu_total_compute or sum(_speed(core) for core in cores)
    withheld = host_cores(config)
    reservable = [core.id for core in cores if core.id not in withheld]
    usable = max(0, total - config.reserved_cpu_mhz - total * len(withheld) // len(cores))
    attributes = {
        "cpu.arch": architecture(),
        "cpu.frequency": str(speed),
        "cpu.modelname": _model_name(),
        "cpu.numcores": str(len(cores)),
        "cpu.reservablecores": str(len(reservable)),
        "cpu.totalcompute": str(total),
        "cpu.usablecompute": str(usable),
        "numa.node.count": str(len(nodes)),
    }
    for node, ids in nodes.items():
        attributes[f"numa.node{node}.cores"] = format_ids(ids)
    topology = NodeTopology(
        nodes=sorted(nodes),
        distances=_distances(nodes),
        cores=cores,
        bus_associativity=_buses() or None,
        override_total_compute=config.cpu_total_compute,
        override_withold_compute=config.reserved_cpu_mhz,
    )
    return Part(
        attributes={name: value for name, value in attributes.items() if value},
        cpu=NodeCpuResources(
            cpu_shares=total, total_cpu_cores=len(cores), reservable_cpu_cores=reservable
        ),
        processors=NodeProcessors(topology=topology),
    )


def _nodes() -> dict[int, list[int]]:
    """Map NUMA nodes to the cores that this process may use. A host without NUMA has only node 0."""
    allowed = sorted(os.sched_getaffinity(0))
    cores_by_node: dict[int, list[int]] = {}
    try:
        names = os.listdir(f"{_SYSTEM}/node")
    except OSError:
        names = []
    for name in names:
        if name.startswith("node") and name[4:].isdecimal():
            ids = parse_ids(file_text(f"{_SYSTEM}/node/{name}/cpulist"))
            if members := [core for core in ids if core in allowed]:
                cores_by_node[int(name[4:])] = members
    return dict(sorted(cores_by_node.items())) or {0: allowed}


def _cores(nodes: dict[int, list[int]]) -> list[NodeCore]:
    cores = []
    for node, ids in nodes.items():
        for core in ids:
            base = f"{_SYSTEM}/cpu/cpu{core}"
            fixed = _khz(f"{base}/cpufreq/base_frequency")
            max_speed = _khz(f"{base}/cpufreq/cpuinfo_max_freq")
            cores.append(
                NodeCore(
                    socket_id=int(file_text(f"{base}/topology/physical_package_id") or 0),
                    node_id=node,
                    id=core,
                    grade=True,
                    base_speed=fixed,
                    max_speed=max_speed,
                    guess_speed=0
                    if fixed or max_speed
                    else _model_name_mhz() or _first_clock_mhz(),
                )
            )
    return sorted(cores, key=lambda core: core.id)


def _speed(core: NodeCore) -> int:
    return core.base_speed or core.max_speed or core.guess_speed


def _model_name_mhz() -> int:
    """Parse the frequency from a model name such as `Intel(R) Xeon(R) CPU E5-2680 v4 @ 2.40GHz`; 0 if absent."""
    match = re.search(r"@\s*(\d+(?:\.\d+)?)\s*([GM])Hz", _model_name())
    return round(float(match[1]) * (1000 if match[2] == "G" else 1)) if match else 0


@functools.cache
def _first_clock_mhz() -> int:
    """The fastest core's frequency when first sampled, which is all that some virtual machines report."""
    lines = (line.partition(":") for line in file_text("/proc/cpuinfo").splitlines())
    clocks = [int(float(value)) for name, _, value in lines if name.strip() == "cpu MHz"]
    return max(clocks, default=0) or GUESS_MHZ


def _model_name() -> str:
    for line in file_text("/proc/cpuinfo").splitlines():
        name, _, value = line.partition(":")
        if name.strip() in ("model name", "Model", "Hardware"):
            return value.strip()
    return ""


def _distances(nodes: dict[int, list[int]]) -> list[list[int]] | None:
    if len(nodes) < 2:
        return None
    return [[int(d) for d in file_text(f"{_SYSTEM}/node/node{n}/distance").split()] for n in nodes]


def _buses(root: str = "/sys/bus/pci/devices") -> dict[str, int]:
    """Map PCI bus IDs to NUMA nodes, omitting devices whose node is unknown (-1)."""
    try:
        names = sorted(os.listdir(root))
    except OSError:
        return {}
    nodes = {name: file_text(f"{root}/{name}/numa_node") for name in names}
    return {name: int(node) for name, node in nodes.items() if node.isdecimal()}


def _khz(path: str) -> int:
    text = file_text(path)
    return int(text) // 1000 if text.isdecimal() else 0
