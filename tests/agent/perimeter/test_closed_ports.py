"""Real packets from an outsider, another node and a task, on a host that is a network namespace."""

import contextlib
import os
import socket
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network import task_interfaces
from nomadpy.agent.overlay.host import run
from nomadpy.agent.perimeter.kernel import PerimeterKernel
from nomadpy.agent.perimeter.rules import Metadata, rules_for
from nomadpy.agent.proxy.listening import Listening
from nomadpy.agent.proxy.table import Listener
from nomadpy.models.network.perimeter import ACCESS_RULES, BY_SETTING, ClosedPort, Perimeter
from tests.support.network_namespaces import Neighbor, ip, own_network

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.failif(os.geteuid() != 0, reason="network namespaces need root"),
]

PRIVATE, DYNAMIC, MAPPED, OPEN, OPEN_MAPPED = PORTS = range(21000, 21005)
CALLERS = ("outsider", "office", "node", "nomad")
TASK, GATEWAY = "10.77.3.2", "10.77.3.1"
PERIMETER = Perimeter(
    ports={
        "a": (ClosedPort(PRIVATE, "a", ACCESS_RULES), ClosedPort(MAPPED, "b", ACCESS_RULES, 80)),
        "b": (ClosedPort(DYNAMIC, "c", BY_SETTING),),
    },
    trusted=("10.77.2.2/32", "10.77.2.0/24", "fd77:2::2/128"),
    allowed=("10.77.1.0/24", "fd77:1::/64", "10.77.2.0/24"),
)
NAT = f"""
table inet nat {{
  chain mappings {{
    type nat hook prerouting priority dstnat
    tcp dport {{ {MAPPED}, {OPEN_MAPPED} }} dnat ip to {TASK}:80
    tcp dport {{ {MAPPED}, {OPEN_MAPPED} }} dnat ip6 to [fd77:3::2]:80
  }}
  chain outgoing {{
    type nat hook postrouting priority srcnat
    iifname nomad masquerade
  }}
}}
"""


@pytest.fixture
def host(tmp_path):
    with own_network(), contextlib.ExitStack() as stack:
        run("sysctl", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        run("sysctl", "net.ipv6.conf.default.accept_dad=0")
        for n, name in enumerate(CALLERS):
            peer = Neighbor(tmp_path / name, name, f"10.77.{n}.1/24", f"10.77.{n}.2/24")
            stack.callback(peer.close)
            ip("address", "add", f"fd77:{n}::1/64", "dev", name, "nodad")
            peer.run("ip", "address", "add", f"fd77:{n}::2/64", "dev", "eth0", "nodad")
            for gateway in (f"10.77.{n}.1", f"fd77:{n}::1"):
                peer.run("ip", "route", "add", "default", "via", gateway)

        def open_socket(where, kind=socket.SOCK_STREAM):
            sock = socket_in(where and str(tmp_path / where), socket.AF_INET6, kind)
            return stack.enter_context(sock)

        for where, port in (
            ("", PRIVATE),
            ("", DYNAMIC),
            ("", OPEN),
            ("nomad", 80),
            ("outsider", PRIVATE),
        ):
            listener = open_socket(where)
            listener.bind(("::", port))
            listener.listen(128)
        run("nft", "-f", "-", stdin=NAT)
        kernel = stack.enter_context(contextlib.closing(PerimeterKernel(tmp_path, str(tmp_path))))
        yield SimpleNamespace(kernel=kernel, socket=open_socket)


def check(host, expected):
    def connects(case, sock):
        _, address, port = case
        sock.settimeout(10 if expected[case] else 0.5)
        return not sock.connect_ex((address if ":" in address else f"::ffff:{address}", port))

    with ThreadPoolExecutor(len(expected)) as pool:
        results = pool.map(connects, expected, [host.socket(case[0]) for case in expected])
        assert dict(zip(expected, results, strict=True)) == expected


def rules(networks=("10.77.3.0/24",)):
    return rules_for(PERIMETER, networks, task_interfaces.scan("nomad"), "")


@pytest.mark.parametrize("damage", ["nft flush ruleset", "ip xfrm policy flush"])
def test_either_layer_alone_closes_ports_to_outsiders_only(host, damage):
    reachable = {
        "outsider": {OPEN, OPEN_MAPPED},
        "office": {OPEN, OPEN_MAPPED, DYNAMIC},
        "node": PORTS,
        "nomad": PORTS,
    }
    expected = {
        (caller, address, port): port in reachable[caller]
        for caller in CALLERS
        for address in ("10.77.0.1", "fd77::1")
        for port in PORTS
    }
    expected |= {("", address, PRIVATE): True for address in ("::1", "fd77::1", "10.77.0.1")}
    expected |= {("outsider", address, 80): False for address in (TASK, "fd77:3::2")}
    expected |= {("outsider", GATEWAY, OPEN): False, ("nomad", "10.77.0.2", PRIVATE): True}
    check(host, dict.fromkeys(expected, True))
    assert host.kernel.load(rules()) == ""
    host.kernel.close()
    run(*damage.split())
    run("nft", "-f", "-", stdin=NAT)
    check(host, expected)
    receiver = host.socket("", socket.SOCK_DGRAM)
    receiver.bind(("::", PRIVATE))
    receiver.settimeout(10)
    for address in ("::ffff:10.77.0.1", "fd77::1"):
        for caller in ("outsider", "node"):
            host.socket(caller, socket.SOCK_DGRAM).sendto(caller.encode(), (address, PRIVATE))
        assert receiver.recv(20) == b"node"


@pytest.mark.parametrize("damage", ["nft flush ruleset", "ip xfrm policy flush"])
def test_either_layer_alone_closes_a_metadata_service_to_tasks_without_a_grant(host, damage):
    mock = ("10.77.0.2", "fd77::2")
    for port in (80, 53):
        listener = host.socket("outsider")
        listener.bind(("::", port))
        listener.listen(128)
    expected = {
        (caller, address, port): caller != "nomad" or port == 53
        for caller in ("", "nomad", "node")
        for address in mock
        for port in (80, 53)
    }
    check(host, dict.fromkeys(expected, True))
    metadata = Metadata(("10.77.0.2/32", "fd77::2/128"), ("10.77.2.2/32", "fd77:2::2/128"))
    assert host.kernel.load(rules()._replace(metadata=metadata)) == ""
    run(*damage.split())
    run("nft", "-f", "-", stdin=NAT)
    check(host, expected)


def test_rules_are_repaired_and_removed_without_touching_the_operators(host):
    def contents():
        policies = sorted(ip("-oneline", "xfrm", "policy").splitlines())
        return policies, sorted(run("nft", "list", "ruleset").splitlines())

    ip("xfrm", "policy", "add", "src", "10.9.0.0/16", "dir", "in", "priority", "7")
    before = contents()
    host.kernel.load(rules())
    loaded = contents()
    ip("xfrm", "policy", "deleteall", "dir", "fwd")
    run("nft", "-f", "-", stdin=f"flush ruleset\n{NAT}")
    host.kernel.load(rules(), verify=True)
    assert contents() == loaded
    host.kernel.close()
    host.kernel.load(None)
    assert contents() == before


def test_a_bridge_range_that_overlaps_the_lan_does_not_cut_off_the_host(host):
    host.kernel.load(rules(["10.77.0.0/16"]))
    check(host, {("outsider", "10.77.0.1", OPEN): True, ("outsider", "10.77.0.1", PRIVATE): False})


def test_a_neighbor_cannot_route_to_an_unpublished_proxy_port(host):
    loop = SimpleNamespace(add_reader=lambda *_: None, remove_reader=lambda _: None)
    listening, found = Listening(loop, None, None), task_interfaces.scan("nomad")
    old, new = (Listener("tcp", GATEWAY, port) for port in (9000, 9001))
    listening.follow({old: ("a", "old")})
    check(host, {("outsider", GATEWAY, 9000): True})
    listening.confine(found.gateways, found.indexes)
    listening.follow({old: ("a", "old"), new: ("a", "new")})
    callers = {"": True, "nomad": True, "outsider": False}
    check(host, {(who, GATEWAY, port): ok for who, ok in callers.items() for port in (9000, 9001)})
    listening.follow({})
