"""Chains of plugins and files of names, as values."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from nomadpy.agent.network import chains, names
from nomadpy.agent.network.alloc_networks import AllocNetworks, Record
from nomadpy.agent.network.firewall import Firewall, belonging
from nomadpy.agent.network.plugins import Plugins
from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.models.jobs.resources import DNSConfig, PortMapping
from nomadpy.runtime.clock import SystemClock

PORTS = [
    PortMapping(label="http", value=8080, to=80, host_ip="10.0.0.1"),
    PortMapping(label="same", value=9000, host_ip="10.0.0.1"),
]


def test_a_port_is_mapped_for_tcp_and_udp_from_every_address_or_its_own() -> None:
    everywhere = chains.port_mappings(PORTS, any_address=True)
    assert everywhere[0] == {"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}
    assert [(one["containerPort"], one["protocol"]) for one in everywhere[2:]] == [
        (9000, "tcp"),
        (9000, "udp"),
    ]
    assert {one["hostIP"] for one in chains.port_mappings(PORTS, any_address=False)} == {"10.0.0.1"}
    kept = chains.port_mappings(PORTS, any_address=True, kept=[PORTS[0].value])
    assert [one.get("hostIP") for one in kept] == [
        "10.0.0.1" if one.value == PORTS[0].value else None for one in PORTS for _ in range(2)
    ]


def test_a_plugin_gets_the_capabilities_that_it_declares() -> None:
    chain = chains.bridge(NetworkSettings(subnet_ipv6="fd00:1::/64"))
    first, last = chain["plugins"][0], chain["plugins"][-1]
    assert [one[0]["subnet"] for one in first["ipam"]["ranges"]] == [
        "172.26.64.0/20",
        "fd00:1::/64",
    ]
    runtime = {"portMappings": [1]}
    assert "runtimeConfig" not in chains.plugin_input(chain, first, runtime, None)
    told = chains.plugin_input(chain, last, runtime, {"ips": []})
    assert (told["name"], told["runtimeConfig"], told["prevResult"]) == (
        "nomad",
        runtime,
        {"ips": []},
    )
    assert "capabilities" not in told


def test_files_of_networks_are_read_and_one_with_a_fault_is_left_out(tmp_path: Path) -> None:
    plugin = {"name": "single", "type": "ptp"}
    (tmp_path / "a.conf").write_text(json.dumps(plugin))
    (tmp_path / "b.conflist").write_text(json.dumps({"name": "list", "plugins": [plugin]}))
    (tmp_path / "c.json").write_text('{"name": "broken", "plugins": [{}]}')
    (tmp_path / "d.json").write_text("no json")
    (tmp_path / "e.txt").write_text(json.dumps(plugin))
    found = chains.load(str(tmp_path))
    assert sorted(found) == ["list", "single"]
    assert found["single"]["plugins"] == [plugin]
    assert chains.load(str(tmp_path / "none")) == {}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("[]", "no name"),
        ('{"name": ""}', "no name"),
        ('{"name": "x", "plugins": []}', "no plugins"),
        ('{"name": "x", "plugins": [{"type": 3}]}', "needs a type"),
        (" " * (chains.MAX_FILE_BYTES + 1), "larger than"),
    ],
)
def test_a_network_with_a_fault_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        chains.parse(text.encode())


def test_the_status_has_the_first_interface_inside() -> None:
    result = {
        "interfaces": [{"name": "nomad"}, {"name": "veth1"}, {"name": "eth0", "sandbox": "/ns"}],
        "ips": [
            {"interface": 0, "address": "172.26.64.1/20"},
            {"interface": 2, "address": "fd00::5/64"},
            {"interface": 2, "address": "172.26.64.5/20"},
        ],
        "dns": {"nameservers": ["10.0.0.53"]},
    }
    found = chains.status(result, None)
    assert (found.interface_name, found.address, found.address_ipv6) == (
        "eth0",
        "172.26.64.5",
        "fd00::5",
    )
    assert found.dns == DNSConfig(servers=["10.0.0.53"])
    asked = DNSConfig(searches=["x"])
    assert chains.status(result, asked).dns == asked
    assert chains.status(None, None).address == ""


HOST = """
# written by hand
search corp.example
nameserver 127.0.0.53
nameserver 10.0.0.2
options ndots:1 timeout:3
"""


def test_what_a_job_leaves_out_of_its_dns_block_comes_from_the_host() -> None:
    assert names.resolv_conf(None, HOST) == (
        "search corp.example\nnameserver 10.0.0.2\noptions ndots:1 timeout:3\n"
    )
    asked = DNSConfig(servers=["10.9.9.9", "10.9.9.8"], options=["rotate"])
    assert names.resolv_conf(asked, HOST) == (
        "search corp.example\nnameserver 10.9.9.9\nnameserver 10.9.9.8\noptions rotate\n"
    )


def test_rules_belong_to_an_allocation_by_its_id_or_its_whole_address() -> None:
    mine = "-A CNI-FORWARD -s 172.26.64.2/32 -j ACCEPT"
    shared = "-A FORWARD -m comment -j CNI-FORWARD"
    rules = frozenset({mine, shared, "-A CNI-FORWARD -s 172.26.64.20/32 -j ACCEPT"})
    assert belonging(rules, "an-id", ["172.26.64.2"]) == {mine, shared}


def test_an_address_that_names_no_interface_is_the_allocations() -> None:
    result = {"interfaces": [{"name": "cali1"}], "ips": [{"address": "10.1.0.2/32"}]}
    assert chains.status(result, None).address == "10.1.0.2"


@pytest.mark.parametrize("more", [{"cniVersion": "0.3.1"}, {"disableCheck": True}])
def test_a_network_that_cannot_be_checked_is_left_alone(tmp_path: Path, more: dict) -> None:
    chain = chains.parse(
        json.dumps({"name": "n", "plugins": [{"type": "absent"}], **more}).encode()
    )
    networks = AllocNetworks(str(tmp_path), Plugins([]), Firewall(str(tmp_path)), SystemClock())
    record = Record(container="a", isolated=False, chain=chain, result={})
    networks.note(record)
    assert networks.mend(record) == record


def test_the_hosts_domain_is_searched() -> None:
    assert names.resolv_conf(None, "domain corp.example\n") == "search corp.example\n"
