"""Network fingerprinting and repair, with real CNI plugins in a private network namespace."""

import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from nomadpy.agent.fingerprint.parts import FingerprintConfig
from nomadpy.agent.hooks.base import HookState
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network import alloc_networks, chains
from nomadpy.agent.network import hook as network
from nomadpy.agent.network.alloc_networks import AllocNetworks, Record
from nomadpy.agent.network.fingerprint import REASON, NetworkFingerprint
from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.hook import NetworkHook
from nomadpy.agent.network.plugins import PluginError, Plugins
from nomadpy.agent.network.settings import PACKAGED, NetworkSettings
from nomadpy.demo.leftovers import remove_folder
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.notifier import ChangeNotifier
from tests.support.agent.agent_world import allocation
from tests.support.network_namespaces import Neighbor, ip, own_network

pytestmark = pytest.mark.real_time


@pytest.fixture
def settings(tmp_path: Path) -> Iterator[NetworkSettings]:
    """Settings for a node with its own bridge. The test runs in a private network namespace."""
    name = f"npr{os.getpid()}"
    with own_network():
        yield NetworkSettings(
            run_dir=str(tmp_path / "run"), bridge=name, config_dir=str(tmp_path / "config")
        )
    # A test that failed leaves its namespaces.
    if (tmp_path / "run").exists():
        remove_folder(tmp_path / "run")
    shutil.rmtree(f"/var/lib/cni/networks/{name}", ignore_errors=True)


def fingerprint_modes(settings: NetworkSettings) -> tuple[list[str], str]:
    """Return the node's network modes, and the reason if bridge mode is unavailable."""
    plugins, firewall = Plugins(settings.plugin_dirs), Firewall(settings.run_dir)
    part = NetworkFingerprint(settings, plugins, firewall)(FingerprintConfig())
    return [network.mode for network in part.networks or []], part.attributes.get(REASON, "")


def test_a_node_offers_a_bridge_when_the_whole_chain_works(settings: NetworkSettings) -> None:
    assert fingerprint_modes(settings) == (["bridge"], "")
    # The probe leaves the host's rules and interfaces unchanged.
    saved = subprocess.run(["iptables-save"], check=True, capture_output=True, text=True).stdout
    assert "CNI" not in saved
    assert [name for _, name in socket.if_nameindex()] == ["lo"]
    assert os.listdir(settings.run_dir) == ["firewall.lock"]


def test_a_node_without_a_bridge_explains_why(settings: NetworkSettings, tmp_path: Path) -> None:
    no_plugins = msgspec.structs.replace(settings, plugin_dirs=(str(tmp_path),))
    modes, reason = fingerprint_modes(no_plugins)
    assert modes == []
    assert "containernetworking-plugins" in reason
    ip("address", "add", "172.26.65.1/24", "dev", "lo")
    assert "interface lo has address 172.26.65.1" in fingerprint_modes(settings)[1]


def test_a_broken_firewall_backend_falls_back_to_the_next(
    settings: NetworkSettings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = tmp_path / "bin" / "iptables"
    broken.parent.mkdir()
    broken.write_text("#!/bin/sh\necho the kernel has none >&2; exit 3\n")
    broken.chmod(0o755)
    monkeypatch.setenv("PATH", f"{broken.parent}:{os.environ['PATH']}")
    assert fingerprint_modes(settings) == (["bridge"], "")
    for name in ("iptables-nft", "iptables-legacy"):
        shutil.copy(broken, broken.parent / name)
    modes, reason = fingerprint_modes(
        msgspec.structs.replace(settings, run_dir=str(tmp_path / "other"))
    )
    assert modes == []
    assert "the kernel has none" in reason


class Subject:
    """An allocation with a bridge network and one port."""

    def __init__(self) -> None:
        mode = NetworkResource(mode="bridge")
        self.alloc = allocation(group={"networks": [mode]})
        self.updates, self.resumed, self.still_running = ChangeNotifier(), False, list[str]()
        self.messages: list[str] = []

    def say(self, message: str) -> None:
        self.messages.append(message)


async def no_disk(_: bytes) -> None:
    """Discard the hook's state."""


async def test_a_bridge_can_have_ipv6_too(settings: NetworkSettings) -> None:
    dual_stack = msgspec.structs.replace(settings, subnet_ipv6="fd00:99::/64")
    assert fingerprint_modes(dual_stack) == (["bridge"], "")
    firewall = Firewall(dual_stack.run_dir)
    networks = AllocNetworks(dual_stack.run_dir, Plugins([PACKAGED]), firewall, SystemClock())
    hook = NetworkHook(dual_stack, networks, Node, region="global")
    subject: Any = Subject()
    state = HookState(b"", no_disk)
    prepared = await hook.prepare(subject, state)
    assert prepared.network is not None
    status = prepared.network.status
    assert (status.address[:7], status.address_ipv6[:9]) == ("172.26.", "fd00:99::")
    # Duplicate address detection takes a second or two.
    rejected = False
    for _ in range(10):
        try:
            socket.create_connection((status.address_ipv6, 80), timeout=1)
        except ConnectionRefusedError:
            rejected = True
            break
        except OSError:
            continue
    assert rejected
    await hook.stop(subject, state)
    assert not [rule for rule in firewall.rules() if status.address_ipv6 in rule]


async def test_the_network_of_a_forgotten_allocation_is_removed(settings: NetworkSettings) -> None:
    def agent() -> NetworkHook:
        firewall = Firewall(settings.run_dir)
        networks = AllocNetworks(settings.run_dir, Plugins([PACKAGED]), firewall, SystemClock())
        return NetworkHook(settings, networks, Node, region="global")

    subject: Any = Subject()
    prepared = await agent().prepare(subject, HookState(b"", no_disk))
    assert prepared.network is not None
    # The restarted agent has lost its database and knows only the ID.
    await agent().end_strays(subject.alloc.id, "")
    assert os.listdir(settings.run_dir) == ["firewall.lock"]
    address = prepared.network.status.address
    assert not [rule for rule in Firewall(settings.run_dir).rules() if address in rule]
    assert not Path(f"/var/lib/cni/networks/{settings.bridge}/{address}").exists()
    await agent().end_strays("another", "")


@pytest.mark.parametrize("damage", ["rules", "bridge"])
async def test_a_network_is_repaired_while_its_tasks_run(
    settings: NetworkSettings, monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    monkeypatch.setattr(network, "LOOK_S", 0.2)
    monkeypatch.setattr(alloc_networks, "RULES_AGE_S", 0.0)
    firewall = Firewall(settings.run_dir)
    networks = AllocNetworks(settings.run_dir, Plugins([PACKAGED]), firewall, SystemClock())
    hook = NetworkHook(settings, networks, Node, region="global")
    subject: Any = Subject()

    state = HookState(b"", no_disk)
    prepared = await hook.prepare(subject, state)
    assert prepared.network is not None
    address, before = prepared.network.status.address, firewall.rules()
    running = asyncio.get_running_loop().create_task(hook.run(subject, state))
    try:
        if damage == "rules":
            for table in ("filter", "nat"):
                subprocess.run(["iptables", "-t", table, "-F"], check=True)
        else:
            ip("link", "delete", settings.bridge)
        async with asyncio.timeout(20):
            while not any("has been repaired" in message for message in subject.messages):
                await asyncio.sleep(0.05)
        assert firewall.rules() == before
        # A refused connection shows that the same address is reachable.
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((address, 80), timeout=5)
    finally:
        running.cancel()
        await asyncio.wait([running])
        await hook.stop(subject, state)
    assert os.listdir(settings.run_dir) == ["firewall.lock"]
    assert not [rule for rule in firewall.rules() if address in rule]


@pytest.mark.parametrize("undone", [1, 2, 3, None], ids=lambda plugins: f"after {plugins or 'all'}")
def test_a_late_repair_does_not_recreate_a_removed_network(
    settings: NetworkSettings, monkeypatch: pytest.MonkeyPatch, undone: int | None
) -> None:
    firewall = Firewall(settings.run_dir)
    networks = AllocNetworks(
        settings.run_dir, Plugins(settings.plugin_dirs), firewall, SystemClock()
    )
    ports = {"portMappings": [{"hostPort": 24310, "containerPort": 80, "protocol": "tcp"}]}
    record = Record(
        container="late",
        chain=chains.bridge(settings),
        runtime=ports,
        bridge=settings.bridge,
        subnets=[settings.subnet],
    )
    networks.create(record)
    for step in range(networks.steps(record)):
        record = networks.add(record, step)
    assert "24310" in str(firewall.rules())
    call, calls = networks._call, []

    def repair() -> None:
        with contextlib.suppress(PluginError):
            networks.mend(record)

    def interleaved(*arguments: Any) -> Any:
        result = call(*arguments)
        calls.append(arguments)
        if len(calls) == undone:
            repair()
        return result

    monkeypatch.setattr(networks, "_call", interleaved)
    networks.remove(record)
    if undone is None:
        repair()
    assert "24310" not in str(firewall.rules())
    assert not os.path.exists(networks.folder("late"))


def connected(settings, protocol="tcp"):
    networks = AllocNetworks(
        settings.run_dir, Plugins(settings.plugin_dirs), Firewall(settings.run_dir), SystemClock()
    )
    record = Record(
        container="kept",
        chain=chains.bridge(settings),
        runtime={"portMappings": [{"hostPort": 24310, "containerPort": 80, "protocol": protocol}]},
        bridge=settings.bridge,
        subnets=[settings.subnet],
    )
    networks.create(record)
    for step in range(networks.steps(record)):
        record = networks.add(record, step)
    return networks, record


def test_a_udp_client_follows_a_host_port_into_a_network_and_back_to_the_host(settings, tmp_path):
    with contextlib.ExitStack() as stack:
        stack.callback(Neighbor(tmp_path / "client", "peer", "10.99.0.1/24", "10.99.0.2/24").close)
        # Like any host firewall, this keeps connection tracking on while no port is mapped.
        subprocess.run(
            ["iptables", "-t", "nat", "-A", "OUTPUT", "-j", "REDIRECT", "-p", "sctp"], check=True
        )

        def bound(namespace, port):
            sock = stack.enter_context(socket_in(str(namespace), socket.AF_INET, socket.SOCK_DGRAM))
            sock.bind(("", port))
            sock.settimeout(10)
            return sock

        def reaches(server, message):
            client.sendto(message, ("10.99.0.1", 24310))
            return server.recv(100) == message

        client, host = bound(tmp_path / "client", 0), bound("", 24310)
        assert reaches(host, b"before")
        networks, record = connected(settings, "udp")
        with bound(networks.namespace(record.container), 80) as task:
            assert reaches(task, b"mapped")
        networks.remove(record)
        assert reaches(host, b"after")


def test_a_mac_address_that_udev_changed_does_not_rebuild_the_network(settings):
    networks, record = connected(settings)
    links = socket.if_nameindex()
    for index, name in links[1:]:
        ip("link", "set", name, "address", f"02:00:00:00:00:{index % 256:02x}")
    record = networks.mend(record)
    assert socket.if_nameindex() == links
    networks.remove(record)


def test_a_check_that_times_out_does_not_rebuild_the_network(settings, monkeypatch):
    networks, record = connected(settings)
    links = socket.if_nameindex()
    with monkeypatch.context() as patch:
        patch.setattr("nomadpy.agent.network.plugins.TIMEOUT_S", 0.0)
        record = networks.mend(record)
    assert socket.if_nameindex() == links
    networks.remove(record)


def test_closing_a_bridge_removes_its_rules_and_keeps_those_of_others(settings):
    firewall = Firewall(settings.run_dir)
    networks, record = connected(settings)
    networks.remove(record)
    foreign = ["CNI-FORWARD", "-s", "10.88.0.2/32", "-j", "ACCEPT"]
    subprocess.run(["iptables", "-A", *foreign], check=True)
    firewall.close_bridge(settings.bridge)
    assert {rule.split()[1] for rule in firewall.rules()} == {"FORWARD", "CNI-FORWARD"}
    subprocess.run(["iptables", "-D", *foreign], check=True)
    firewall.close_bridge(settings.bridge)
    saved = subprocess.run(["iptables-save"], check=True, capture_output=True, text=True).stdout
    assert "CNI" not in saved
    assert "NOMAD" not in saved


def test_a_requested_address_is_used_only_if_it_is_free_and_in_the_subnet(
    settings: NetworkSettings,
) -> None:
    networks = AllocNetworks(
        settings.run_dir, Plugins(settings.plugin_dirs), Firewall(settings.run_dir), SystemClock()
    )
    assigned = []
    for name, address in (
        ("first", "172.26.64.9"),
        ("second", "172.26.64.9"),
        ("moved", "10.1.0.2"),
    ):
        record = Record(container=name, chain=chains.bridge(settings))
        networks.create(record)
        assigned += alloc_networks.addresses(networks.add_at(record, address))
    assert assigned[0] == "172.26.64.9"
    assert len({address for address in assigned if address.startswith("172.26.64.")}) == 3
