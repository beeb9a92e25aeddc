"""Which changes to a host's interfaces count as an address change."""

import pytest

from nomadpy.config.interfaces import HostNetwork
from nomadpy.config.load import load_text
from nomadpy.daemon.address_watch import AddressChange, addresses_in_use, find_change

BEFORE = {"eth0": ["10.0.0.5", "2001:db8::5"], "eth1": ["192.168.1.5"], "lo": ["127.0.0.1"]}


def in_use(settings=""):
    config = load_text(f'data_dir = "/data"\nclient {{ enabled = true }}\n{settings}')
    return addresses_in_use(HostNetwork(config, BEFORE, "eth0", "eth0"))


@pytest.mark.parametrize(
    "after",
    [
        pytest.param({"eth0": ["10.0.0.9", "10.0.0.5"]}, id="a second address"),
        pytest.param({"tun0": ["10.8.0.2"]}, id="a VPN"),
        pytest.param({"eth0": [], "docker0": ["172.17.0.1"]}, id="the link is down"),
        pytest.param({"eth0": ["2001:db8::5"]}, id="only IPv6 is left"),
        pytest.param({"eth0": ["169.254.3.4", "fe80::1%eth0"]}, id="DHCP failed"),
        pytest.param({"eth0": ["10.0.0.9"], "br0": ["10.0.0.5"]}, id="moved to a bridge"),
        pytest.param({"eth1": ["192.168.1.9"]}, id="an unused interface"),
    ],
)
def test_unrelated_changes_keep_the_address(after):
    assert find_change(in_use(), {**BEFORE, **after}) is None


def test_a_replaced_address_is_a_change_even_behind_nat():
    for settings in ("", 'advertise {\n http = "203.0.113.7"\n rpc = "203.0.113.7"\n}'):
        change = find_change(in_use(settings), {**BEFORE, "eth0": ["10.0.0.9"]})
        assert change == AddressChange("eth0", "10.0.0.5", "10.0.0.9")


def test_the_interface_for_tasks_is_watched_too():
    watched = in_use('client { network_interface = "eth1" }')
    assert find_change(watched, {**BEFORE, "eth1": ["192.168.1.9"]}).old == "192.168.1.5"


def test_an_agent_on_loopback_watches_nothing():
    assert in_use('bind_addr = "127.0.0.1"') == {}
