"""This host's fingerprint, compared with the attribute names of a recorded Nomad node."""

import inspect
import time
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.drivers.base import DriverFingerprint
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.fingerprint import cpu, host, network, run
from nomadpy.agent.fingerprint.parts import FingerprintConfig, Part, format_ids, parse_ids
from nomadpy.agent.fingerprint.run import FINGERPRINTERS, HostFingerprint, merge
from nomadpy.models.nodes.node import HostNetworkInfo, HostVolumeInfo, NodeTopology
from nomadpy.runtime.clock import SystemClock

# Names of a recorded node that describe Nomad's own plugins, the drivers we do not have, or the kernel's features.
EXPECTED = (
    "cpu.arch cpu.frequency cpu.numcores cpu.reservablecores cpu.totalcompute cpu.usablecompute driver.mock_driver "
    "driver.raw_exec kernel.arch kernel.name kernel.version memory.totalbytes "
    "nomad.service_discovery nomad.version numa.node.count numa.node0.cores os.name os.signals "
    "os.version unique.advertise.address unique.hostname unique.network.ip-address unique.storage.bytestotal "
    "unique.storage.volume"
).split()


class NoDrivers:
    async def fingerprint_all(self) -> dict[str, DriverFingerprint]:
        return {}


@pytest.mark.real_time
async def test_a_node_has_nomads_attribute_names(tmp_path: Path) -> None:
    drivers = build({"raw_exec": {"enabled": True}}, SystemClock(), mock=True)
    config = FingerprintConfig(
        data_dir=str(tmp_path / "not/made/yet"), network_interface="lo", http_addr="127.0.0.1:1"
    )
    fingerprint = await HostFingerprint(config, drivers, SystemClock()).look()
    await drivers.close()
    assert fingerprint.failed == []
    assert set(EXPECTED) <= set(fingerprint.attributes)
    node = fingerprint.node()
    assert node.attributes is not None
    assert node.attributes["nomad.version"] == "2.0.0"
    assert node.attributes["driver.raw_exec"] == "1"
    assert node.drivers is not None
    assert node.drivers["raw_exec"].attributes == {"driver.raw_exec": "true"}
    assert node.drivers["docker"].detected or node.drivers["docker"].attributes == {}
    resources = node.node_resources
    assert resources is not None
    assert resources.cpu.cpu_shares == int(node.attributes["cpu.totalcompute"]) > 0
    assert resources.memory.memory_mb > 0
    assert resources.disk.disk_mb > 0
    assert resources.networks is not None
    assert [n.mode for n in resources.networks][:1] == ["host"]
    assert resources.networks[0].ip == "127.0.0.1"


@pytest.mark.real_time
async def test_fingerprinting_takes_under_a_third_of_a_second() -> None:
    fingerprinter = HostFingerprint(
        FingerprintConfig(network_interface="lo"), NoDrivers(), SystemClock()
    )
    started = time.monotonic()
    await fingerprinter()
    assert time.monotonic() - started < 0.3


@pytest.mark.real_time
async def test_a_failing_fingerprinter_does_not_block_the_others() -> None:
    def broken(_: FingerprintConfig) -> Part:
        raise ValueError("odd hardware")

    fingerprinter = HostFingerprint(
        FingerprintConfig(), NoDrivers(), SystemClock(), {**FINGERPRINTERS, "cpu": broken}
    )
    fingerprint = await fingerprinter.look()
    assert fingerprint.failed == ["cpu"]
    assert fingerprint.resources.cpu.cpu_shares == 0
    assert fingerprint.resources.memory.memory_mb > 0


def test_an_unknown_interface_fails_with_its_name() -> None:
    with pytest.raises(OSError, match="'nope0' does not exist"):
        network.fingerprint(FingerprintConfig(network_interface="nope0"))


def test_configuration_overrides_detected_values() -> None:
    config = FingerprintConfig(
        network_interface="lo",
        network_speed=123,
        cpu_total_compute=9000,
        memory_total_mb=64,
        disk_total_mb=77,
        reserved_cpu_mhz=1000,
        reserved_memory_mb=5,
        reserved_ports="22",
        reservable_cores="0",
        host_networks={
            "private": HostNetworkInfo(name="private", cidr="127.0.0.0/8", reserved_ports="80"),
            "other": HostNetworkInfo(name="other", cidr="192.0.2.77/32"),
        },
    )
    parts = {name: fingerprinter(config) for name, fingerprinter in FINGERPRINTERS.items()}
    fingerprint = merge(config, parts, {}, 0)
    assert fingerprint.attributes["cpu.totalcompute"] == "9000"
    cores = int(fingerprint.attributes["cpu.numcores"])
    assert int(fingerprint.attributes["cpu.usablecompute"]) == 8000 - 9000 * (cores - 1) // cores
    assert fingerprint.resources.cpu.reservable_cpu_cores == [0]
    assert (fingerprint.resources.memory.memory_mb, fingerprint.resources.disk.disk_mb) == (64, 77)
    assert fingerprint.resources.node_networks is not None
    lo = fingerprint.resources.node_networks[0]
    assert lo.speed == 123
    assert lo.addresses is not None
    aliases = {(a.alias, a.reserved_ports) for a in lo.addresses if a.family == "ipv4"}
    assert aliases == {("default", ""), ("private", "80")}
    assert fingerprint.reserved.cpu.cpu_shares == 1000
    assert fingerprint.reserved.networks.reserved_host_ports == "22"


def test_a_host_volume_without_its_directory_is_not_offered(tmp_path: Path) -> None:
    config = FingerprintConfig(
        host_volumes={
            "here": HostVolumeInfo(name="here", path=str(tmp_path)),
            "gone": HostVolumeInfo(name="gone", path=str(tmp_path / "gone")),
        }
    )
    part = FINGERPRINTERS["volumes"](config)
    assert part.host_volumes is not None
    assert list(part.host_volumes) == ["here"]


def test_the_default_routes_interface_is_the_one_with_the_lowest_metric(tmp_path: Path) -> None:
    table = tmp_path / "route"
    head = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n"
    table.write_text(
        head
        + "slow 00000000 010200C0 0003 0 0 600 00000000 0 0 0\n"
        + "fast 00000000 010200C0 0003 0 0 100 00000000 0 0 0\n"
        + "* 00000000 00000000 0201 0 0 1 00000000 0 0 0\n"
        + "down 00000000 010200C0 0002 0 0 1 00000000 0 0 0\n"
        + "part 00000000 010200C0 0003 0 0 1 0000FFFF 0 0 0\n"
    )
    assert network.default_interface(str(table)) == "fast"
    table.write_text(head)
    assert network.default_interface(str(table)) == ""
    assert network.default_interface(str(tmp_path / "none")) == ""


@given(st.lists(st.integers(0, 40), unique=True).map(sorted))
def test_core_lists_are_parsed_consistently(ids: list[int]) -> None:
    assert parse_ids(format_ids(ids)) == ids


def test_a_core_range_can_be_written_in_either_order() -> None:
    assert parse_ids("3-1,5") == parse_ids("1-3,5") == [1, 2, 3, 5]


def test_signal_names_are_unique() -> None:
    assert len(set(host.SIGNALS)) == len(host.SIGNALS) == 28
    assert inspect.iscoroutinefunction(run.HostFingerprint.look)


@pytest.mark.parametrize(
    ("files", "model", "mhz"),
    [
        ({"base_frequency": 2100000, "cpuinfo_max_freq": 3900000}, "Xeon @ 2.00GHz", 2100),
        ({"cpuinfo_max_freq": 3900000}, "Xeon @ 2.00GHz", 3900),
        ({}, "Intel(R) Xeon(R) CPU E5-2680 v4 @ 2.40GHz", 2400),
        ({}, "Old @ 800 MHz", 800),
        ({}, "AMD EPYC", 3100),
    ],
)
def test_core_speed_is_the_stable_rated_or_maximum_frequency(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, int], model: str, mhz: int
) -> None:
    monkeypatch.setattr(cpu, "_SYSTEM", str(tmp_path))
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0, 1})
    for core in (0, 1):
        directory = tmp_path / f"cpu/cpu{core}/cpufreq"
        directory.mkdir(parents=True)
        for name, khz in files.items():
            (directory / name).write_text(f"{khz}\n")
    read = cpu.file_text
    clocks = iter([(400, 3100), (4491, 800), (1, 1)])

    def busy(path: str) -> str:
        if path != "/proc/cpuinfo":
            return read(path)
        return f"model name\t: {model}\n" + "".join(f"cpu MHz\t\t: {c}.123\n" for c in now)

    monkeypatch.setattr(cpu, "file_text", busy)
    cpu._first_clock_mhz.cache_clear()
    totals = set()
    for now in clocks:  # noqa: B007 - `busy` reads it
        totals.add(cpu.fingerprint(FingerprintConfig()).cpu.cpu_shares)  # type: ignore[union-attr]
        assert cpu.core_mhz() == mhz
    cpu._first_clock_mhz.cache_clear()
    assert totals == {2 * mhz}


def test_pci_buses_report_their_numa_node_if_known(tmp_path: Path) -> None:
    for bus, node in (("0000:3b:00.0", "0\n"), ("0000:af:00.0", "1\n"), ("0000:00:1f.0", "-1\n")):
        (tmp_path / bus).mkdir()
        (tmp_path / bus / "numa_node").write_text(node)
    (tmp_path / "0000:d8:00.0").mkdir()
    assert cpu._buses(str(tmp_path)) == {"0000:3b:00.0": 0, "0000:af:00.0": 1}
    assert cpu._buses(f"{tmp_path}/none") == {}


def test_a_node_without_known_buses_matches_nomads_format() -> None:
    assert "BusAssociativity" not in msgspec.to_builtins(NodeTopology())
    with_buses = NodeTopology(bus_associativity={"0000:3b:00.0": 1})
    assert msgspec.to_builtins(with_buses)["BusAssociativity"] == {"0000:3b:00.0": 1}


def test_a_host_with_only_ipv6_has_a_default_interface(tmp_path: Path) -> None:
    zero = "0" * 32
    routes = [("40", "00000100", "near"), ("00", "00000400", "eth0"), ("00", "ffffffff", "lo")]
    table = tmp_path / "ipv6_route"
    table.write_text(
        "".join(
            f"{zero} {prefix} {zero} 00 {zero} {metric} 1 0 00000003 {name}\n"
            for prefix, metric, name in routes
        )
    )
    assert network.default_interface_ipv6(str(table)) == "eth0"
