"""CNI plugin chains and resolver files, without a real network."""

import json
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir import name_files as names
from nomadpy.agent.network import chains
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


def test_ports_are_mapped_for_tcp_and_udp_on_one_or_all_addresses() -> None:
    wildcard = chains.port_mappings(PORTS, any_address=True)
    assert wildcard[0] == {"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}
    assert [(mapping["containerPort"], mapping["protocol"]) for mapping in wildcard[2:]] == [
        (9000, "tcp"),
        (9000, "udp"),
    ]
    assert {mapping["hostIP"] for mapping in chains.port_mappings(PORTS, any_address=False)} == {
        "10.0.0.1"
    }
    kept = chains.port_mappings(PORTS, any_address=True, kept=[PORTS[0].value])
    assert [mapping.get("hostIP") for mapping in kept] == [
        "10.0.0.1" if port.value == PORTS[0].value else None for port in PORTS for _ in range(2)
    ]


def test_a_plugin_gets_the_capabilities_that_it_declares() -> None:
    chain = chains.bridge(NetworkSettings(subnet_ipv6="fd00:1::/64"))
    first, last = chain["plugins"][0], chain["plugins"][-1]
    assert [range_set[0]["subnet"] for range_set in first["ipam"]["ranges"]] == [
        "172.26.64.0/20",
        "fd00:1::/64",
    ]
    runtime = {"portMappings": [1]}
    assert "runtimeConfig" not in chains.plugin_input(chain, first, runtime, None)
    plugin_input = chains.plugin_input(chain, last, runtime, {"ips": []})
    assert (plugin_input["name"], plugin_input["runtimeConfig"], plugin_input["prevResult"]) == (
        "nomad",
        runtime,
        {"ips": []},
    )
    assert "capabilities" not in plugin_input


def test_invalid_network_config_files_are_skipped(tmp_path: Path) -> None:
    plugin = {"name": "single", "type": "ptp"}
    (tmp_path / "a.conf").write_text(json.dumps(plugin))
    (tmp_path / "b.conflist").write_text(json.dumps({"name": "list", "plugins": [plugin]}))
    (tmp_path / "c.json").write_text('{"name": "broken", "plugins": [{}]}')
    (tmp_path / "d.json").write_text("no json")
    (tmp_path / "e.txt").write_text(json.dumps(plugin))
    loaded = chains.load(str(tmp_path))
    assert sorted(loaded) == ["list", "single"]
    assert loaded["single"]["plugins"] == [plugin]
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
def test_an_invalid_network_is_rejected_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        chains.parse(text.encode())


def test_the_status_reports_the_first_sandbox_interface() -> None:
    result = {
        "interfaces": [{"name": "nomad"}, {"name": "veth1"}, {"name": "eth0", "sandbox": "/ns"}],
        "ips": [
            {"interface": 0, "address": "172.26.64.1/20"},
            {"interface": 2, "address": "fd00::5/64"},
            {"interface": 2, "address": "172.26.64.5/20"},
        ],
        "dns": {"nameservers": ["10.0.0.53"]},
    }
    status = chains.status(result, None)
    assert (status.interface_name, status.address, status.address_ipv6) == (
        "eth0",
        "172.26.64.5",
        "fd00::5",
    )
    assert status.dns == DNSConfig(servers=["10.0.0.53"])
    job_dns = DNSConfig(searches=["x"])
    assert chains.status(result, job_dns).dns == job_dns
    assert chains.status(None, None).address == ""


HOST = """
# written by hand
search corp.example
nameserver 127.0.0.53
nameserver 10.0.0.2
options ndots:1 timeout:3
"""


def test_omitted_dns_settings_come_from_the_host() -> None:
    assert names.resolv_conf(None, HOST) == (
        "search corp.example\nnameserver 10.0.0.2\noptions ndots:1 timeout:3\n"
    )
    job_dns = DNSConfig(servers=["10.9.9.9", "10.9.9.8"], options=["rotate"])
    assert names.resolv_conf(job_dns, HOST) == (
        "search corp.example\nnameserver 10.9.9.9\nnameserver 10.9.9.8\noptions rotate\n"
    )


def test_rules_match_an_allocation_by_id_or_exact_address() -> None:
    own_rule = "-A CNI-FORWARD -s 172.26.64.2/32 -j ACCEPT"
    shared = "-A FORWARD -m comment -j CNI-FORWARD"
    rules = frozenset({own_rule, shared, "-A CNI-FORWARD -s 172.26.64.20/32 -j ACCEPT"})
    assert belonging(rules, "an-id", ["172.26.64.2"]) == {own_rule, shared}


def test_an_address_that_names_no_interface_is_the_allocations() -> None:
    result = {"interfaces": [{"name": "cali1"}], "ips": [{"address": "10.1.0.2/32"}]}
    assert chains.status(result, None).address == "10.1.0.2"


@pytest.mark.parametrize("extra", [{"cniVersion": "0.3.1"}, {"disableCheck": True}])
def test_a_network_that_cannot_be_checked_is_left_alone(tmp_path: Path, extra: dict) -> None:
    chain = chains.parse(
        json.dumps({"name": "n", "plugins": [{"type": "absent"}], **extra}).encode()
    )
    networks = AllocNetworks(str(tmp_path), Plugins([]), Firewall(str(tmp_path)), SystemClock())
    record = Record(container="a", isolated=False, chain=chain, result={})
    networks.note(record)
    assert networks.mend(record) == record


def test_the_hosts_domain_is_searched() -> None:
    assert names.resolv_conf(None, "domain corp.example\n") == "search corp.example\n"
