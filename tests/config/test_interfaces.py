"""Which address an agent advertises when its configuration names none."""

import pytest

from nomadpy.config import interfaces
from nomadpy.config.interfaces import choose_interface, host_network
from nomadpy.config.load import load

LO = {"lo": ["127.0.0.1", "::1"]}
DOCKER = {"docker0": ["172.17.0.1"], "br-0123456789ab": ["172.18.0.1"]}
TWO_CARDS = {**LO, **DOCKER, "eth0": ["10.0.2.15"], "eth1": ["192.168.77.11", "fe80::1%eth1"]}


@pytest.mark.parametrize(
    ("interfaces", "default_route", "chosen"),
    [
        (TWO_CARDS, "eth1", "eth1"),
        (TWO_CARDS, "", "eth0"),
        ({**LO, **DOCKER, "eth0": ["100.64.0.11"]}, "eth0", "eth0"),
        ({**LO, **DOCKER, "eth0": ["100.64.0.11"]}, "", "eth0"),
        ({**LO, "eth0": ["100.64.0.11"], "eth1": ["10.0.0.2"]}, "", "eth1"),
        ({**LO, **DOCKER, "vmbr0": ["10.0.0.2"]}, "vmbr0", "vmbr0"),
        ({**LO, "tasks": ["172.26.64.1"], "eth0": ["100.64.0.11"]}, "", "eth0"),
        ({**LO, "eth0": ["169.254.1.1"], "eth1": ["fd00::2"]}, "eth0", "eth1"),
        ({**LO, **DOCKER}, "", "docker0"),
        (LO, "", ""),
    ],
)
def test_the_default_route_wins_and_bridges_come_last(interfaces, default_route, chosen):
    assert choose_interface(interfaces, default_route=default_route, task_bridge="tasks") == chosen


@pytest.fixture
def host(monkeypatch, tmp_path):
    def inspect(available, default_route, **flags):
        monkeypatch.setattr(interfaces, "network_interfaces", lambda: available)
        monkeypatch.setattr(interfaces, "default_interface", lambda: default_route)
        return host_network(load([], {"server": True, "data_dir": str(tmp_path), **flags}))

    return inspect


def test_the_first_choice_survives_a_new_default_route_and_follows_its_interface(host):
    first = host(TWO_CARDS, "eth1")
    assert first.advertise("rpc") == "192.168.77.11:4647"
    first.record()
    unplugged = host({**TWO_CARDS, "eth1": []}, "eth0")
    assert unplugged.advertise("rpc") == "10.0.2.15:4647"
    unplugged.record()
    later = host({**TWO_CARDS, "eth1": ["192.168.77.99"], "tun0": ["10.8.0.2"]}, "tun0")
    assert later.advertise("rpc") == "192.168.77.99:4647"


def test_an_upgrade_does_not_move_a_server(host, tmp_path):
    (tmp_path / "server" / "raft").mkdir(parents=True)
    addresses = {**LO, "eth0": ["10.0.2.15"], "eth1": ["192.168.77.11"]}
    assert host(addresses, "eth1").advertise("rpc") == "10.0.2.15:4647"


def test_get_private_ip_prefers_the_default_route_too(host):
    network = host(TWO_CARDS, "eth1", bind="{{ GetPrivateIP }}")
    assert network.listen("rpc") == ["192.168.77.11:4647"]


def test_an_explicit_address_overrides_the_choice(host):
    assert host(TWO_CARDS, "eth1", bind="10.0.2.15").advertise("http") == "10.0.2.15:4646"
