"""Two real keepalived instances, each in its own network namespace, elect one holder."""

import asyncio
import os
import socket
import subprocess
import sys
import time
import uuid
from types import SimpleNamespace

import pytest

from nomadpy.agent.ingress import floating_ip
from nomadpy.agent.ingress.floating_ip import FloatingIp, IngressSettings
from nomadpy.agent.ingress.keepalived import configuration
from tests.support.network_namespaces import own_network
from tests.support.package_updates import install_copy

pytestmark = pytest.mark.real_time

ADDRESS = "192.0.2.100"
NODE = f"""
import asyncio, pathlib, socket, sys
from nomadpy.agent.ingress.keepalived import Keepalived, configuration

async def main(directory, source):
    keepalived = Keepalived(pathlib.Path(directory))
    try:
        for peers in sys.stdin:
            await keepalived.apply(configuration("{ADDRESS}", "eth0", source, peers.split(), port=80, hook=""))
            print("applied", flush=True)
    finally:
        await keepalived.stop()

with socket.create_server(("0.0.0.0", 80)):
    asyncio.run(main(*sys.argv[1:]))
"""
SUPERVISED_NODE = f"""
import asyncio, pathlib, socket, sys
from types import SimpleNamespace
from nomadpy.agent.ingress.floating_ip import FloatingIp, IngressSettings

async def main(directory, source):
    haproxy = SimpleNamespace(directory=pathlib.Path(directory), bound=lambda: [("0.0.0.0", 80)])
    floating = FloatingIp(haproxy, IngressSettings(floating_ip="{ADDRESS}"), lambda: source, lambda: None)
    floating.peers = [
        SimpleNamespace(address=peer, floating_ip="{ADDRESS}", available=True) for peer in ("192.0.2.1", "192.0.2.2")
    ]
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(floating.run(end_with_agent=True))
        await asyncio.to_thread(sys.stdin.read)
        task.cancel()

with socket.create_server(("0.0.0.0", 80)):
    asyncio.run(main(*sys.argv[1:]))
"""


def ip(arguments):
    return subprocess.check_output(["ip", *arguments.split()], text=True)


def connect(*names):
    ip(f"-n {names[0]} link add eth0 type veth peer name eth0 netns {names[1]}")
    for number, name in enumerate(names, 1):
        ip(f"-n {name} address add 192.0.2.{number}/24 dev eth0")
        for link in ("lo", "eth0"):
            ip(f"-n {name} link set {link} up")


@pytest.fixture
def nodes(tmp_path, script):
    """Map each namespace to the process that controls its keepalived."""
    names = [f"vrrp-{uuid.uuid4().hex[:8]}" for _ in range(2)]
    processes = {}
    try:
        for name in names:
            ip(f"netns add {name}")
        connect(*names)
        for number, name in enumerate(names, 1):
            (tmp_path / name).mkdir()
            program = [sys.executable, "-c", script, tmp_path / name, f"192.0.2.{number}"]
            processes[name] = subprocess.Popen(
                ["ip", "netns", "exec", name, *program],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        yield processes
    finally:
        for process in processes.values():
            process.communicate(timeout=60)
        for name in names:
            ip(f"netns delete {name}")


def apply(nodes, *peer_lists):
    for process in nodes.values():
        print(*peer_lists, sep="\n", file=process.stdin, flush=True)
    for process in nodes.values():
        assert all(process.stdout.readline() == "applied\n" for _ in peer_lists)


def stable_holder(nodes):
    """Wait until exactly one node has held the address for longer than an election takes."""
    samples = []
    while len(samples) < 16 or len(samples[-1]) != 1 or len(set(samples[-16:])) > 1:
        assert len(samples) < 120, f"the address is held by {samples[-1]}"
        samples.append(tuple(name for name in nodes if ADDRESS in ip(f"-n {name} address")))
        time.sleep(0.25)
    return samples[-1][0]


@pytest.mark.parametrize("script", [NODE], ids=["unsupervised"])
def test_one_holder_after_an_early_reload_and_after_the_address_is_removed(nodes):
    # https://github.com/acassen/keepalived/issues/2387: the peers change right after startup.
    apply(nodes, "", "192.0.2.1 192.0.2.2")
    holder = stable_holder(nodes)

    # https://github.com/acassen/keepalived/issues/1385: systemd-networkd removes foreign addresses.
    ip(f"-n {holder} address delete {ADDRESS}/32 dev eth0")
    assert stable_holder(nodes) in nodes


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("script", [SUPERVISED_NODE], ids=["supervised"])
def test_the_address_survives_a_recreated_interface_and_leaves_a_host_without_its_own(nodes):
    # https://github.com/acassen/keepalived/issues/1847
    ip(f"-n {stable_holder(nodes)} link delete eth0")
    connect(*nodes)
    holder = stable_holder(nodes)

    ip(f"-n {holder} address delete 192.0.2.{list(nodes).index(holder) + 1}/24 dev eth0")
    assert any(stable_holder(nodes) != holder for _ in range(3))


def test_a_routed_address_is_kept_while_a_restarted_agent_does_not_know_its_own(tmp_path):
    source = "198.51.100.1"
    haproxy = SimpleNamespace(directory=tmp_path, bound=lambda: [("0.0.0.0", 80)])
    settings = IngressSettings(floating_ip=ADDRESS, floating_ip_hook="/bin/true")

    async def restart():
        first = FloatingIp(haproxy, settings, lambda: source, lambda: None)
        first.peers = [SimpleNamespace(address=source, floating_ip=ADDRESS, available=True)]
        try:
            async with asyncio.timeout(60):
                while " active " not in (await first._check())[0]:
                    await asyncio.sleep(0.1)
            await FloatingIp(haproxy, settings, lambda: "", lambda: None)._check()
            assert ADDRESS in ip("address")

            ip(f"address delete {source}/24 dev eth0")
            await first._check()
            assert ADDRESS not in ip("address")
        finally:
            await first._keepalived.stop()

    with own_network(), socket.create_server(("0.0.0.0", 80)):
        ip("link add eth0 up type veth peer name eth1")
        ip("link set eth1 up")
        ip(f"address add {source}/24 dev eth0")
        asyncio.run(restart())


def test_a_returning_host_registers_as_a_peer_and_waits_until_the_others_know_it(tmp_path):
    source = "192.0.2.1"
    (tmp_path / "keepalived.conf").write_text(
        configuration(ADDRESS, "eth0", source, ["192.0.2.2"], port=80, hook="")
    )
    haproxy = SimpleNamespace(directory=tmp_path, bound=lambda: [("0.0.0.0", 80)])
    stopped = f"{ADDRESS} stopped via {source}"

    async def boot():
        floating = FloatingIp(
            haproxy, IngressSettings(floating_ip=ADDRESS), lambda: source, lambda: None
        )
        assert floating.attribute == stopped
        try:
            assert await floating._check() == (stopped, "")
            floating.peers = [
                SimpleNamespace(address="192.0.2.2", floating_ip=ADDRESS, available=True)
            ]
            for _ in range(20):
                assert await floating._check() == (stopped, "")
            floating.peers = []  # Without the servers, the last known peers elect a holder.
            await floating._check()
            assert floating._keepalived.is_running()
        finally:
            await floating._keepalived.stop()

    with own_network():
        ip("link add eth0 up type veth peer name eth1")
        ip("link set eth1 up")
        ip(f"address add {source}/24 dev eth0")
        with socket.create_server(("0.0.0.0", 80)):
            asyncio.run(boot())


@pytest.mark.slow
def test_an_updated_keepalived_restarts_unless_it_holds_the_address(tmp_path, monkeypatch):
    source, program = "192.0.2.1", install_copy("keepalived", tmp_path / "keepalived")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(floating_ip, "_CHECKS_PER_UPDATE", 1)
    haproxy = SimpleNamespace(directory=tmp_path, bound=lambda: [("0.0.0.0", 80)])

    async def update():
        node = FloatingIp(haproxy, IngressSettings(floating_ip=ADDRESS), lambda: source, str)
        node.peers = [SimpleNamespace(address=source, floating_ip=ADDRESS, available=True)]
        try:
            async with asyncio.timeout(60):
                with socket.create_server(("0.0.0.0", 80)):
                    while " active " not in (await node._check())[0]:
                        await asyncio.sleep(0.1)
                    install_copy("keepalived", program)
                    await node._check()
                    assert node._keepalived.replaced_files() == [program]
                while node._keepalived.replaced_files():
                    await node._check()
                    await asyncio.sleep(0.1)
            assert node._keepalived.is_running()
        finally:
            await node._keepalived.stop()

    with own_network():
        ip("link add eth0 up type veth peer name eth1")
        ip("link set eth1 up")
        ip(f"address add {source}/24 dev eth0")
        asyncio.run(update())
