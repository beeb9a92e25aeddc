"""An interface scan is repeated only after the kernel has reported a change."""

import asyncio
import socket
import subprocess

import pytest

from nomadpy.config.interfaces import network_interfaces
from nomadpy.demo.client import until
from nomadpy.runtime.network.interface_scan import InterfaceScan
from tests.support.network_namespaces import ip, own_network

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def network():
    with own_network():
        ip("link", "add", "test0", "type", "bridge")
        yield


def read(scan):
    return asyncio.run(scan.current())


def test_the_result_is_reused_until_an_address_or_interface_changes():
    scan = InterfaceScan(network_interfaces)
    assert read(scan) is read(scan)
    ip("address", "add", "192.0.2.1/24", "dev", "test0")
    assert read(scan)["test0"] == ["192.0.2.1"]
    ip("address", "add", "2001:db8::1/64", "dev", "test0", "nodad")
    # The kernel announces an IPv6 address from a work queue, after `ip` has exited.
    both = ["192.0.2.1", "2001:db8::1"]
    until(lambda: read(scan)["test0"] == both, seconds=10, what="the IPv6 address")
    ip("link", "add", "test1", "type", "bridge")
    assert "test1" in read(scan)


def test_changes_are_still_noticed_after_the_event_queue_overflows():
    scan = InterfaceScan(network_interfaces)
    read(scan)
    commands = "".join(f"address add 10.0.{n // 250}.{n % 250}/32 dev test0\n" for n in range(1000))
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    assert len(read(scan)["test0"]) == 1000
    ip("link", "delete", "test0")
    assert "test0" not in read(scan)


def test_without_netlink_every_call_scans(monkeypatch):
    monkeypatch.delattr(socket, "AF_NETLINK")
    scan = InterfaceScan(network_interfaces)
    assert read(scan) is not read(scan)


@pytest.mark.parametrize(("bridge", "is_reused"), [("nomadpy0", True), ("cni0", False)])
def test_a_new_container_causes_a_scan_only_on_an_unknown_bridge(bridge, is_reused):
    scan = InterfaceScan(network_interfaces)
    assert bridge not in scan.blocking()
    ip("link", "add", bridge, "address", "02:00:00:00:00:01", "type", "bridge")
    ip("link", "add", "veth0", "master", bridge, "type", "veth", "peer", "name", "veth1")
    before = scan.blocking()
    assert bridge in before
    ip("link", "add", "veth2", "master", bridge, "type", "veth", "peer", "name", "veth3")
    assert (scan.blocking() is before) == is_reused
    ip("address", "add", "192.0.2.1/24", "dev", "veth3")
    assert scan.blocking()["veth3"] == ["192.0.2.1"]
    ip("link", "delete", bridge)
    assert bridge not in scan.blocking()
