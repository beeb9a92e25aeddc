"""The policy tables in a real kernel: incremental updates, repair, and what is kept out of them."""

import contextlib
import errno
import itertools
import json
import random
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.overlay.membership import Member
from nomadpy.agent.policy import holds, nft_script, rules
from nomadpy.agent.policy.kernel import PolicyKernel, deletes_table, open_events
from nomadpy.agent.policy.view import Port, View
from nomadpy.agent.proxy.services import is_connected
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.models.network.policy import AllocEndpoint, Profile, may_connect
from tests.support.network_namespaces import Neighbor, own_network
from tests.support.waiting import wait

pytestmark = pytest.mark.real_time

MEMBER = Member(config=ClusterNetwork(), subnet="10.160.0.0/24", tunnels=(), mtu=1400)
WEB = Profile(namespace="shop", job="web")
PROFILES = [
    WEB,
    Profile(namespace="shop", job='"; flush ruleset #', allow_from=("ops/*", "bank/db")),
    Profile(namespace="ops", job="probe", egress=("192.0.2.0/24", "198.51.100.1/32")),
    Profile(namespace="bank", job="db", allow_from=("*",), egress=()),
]
PRIVATE = Profile(namespace="shop", job="db", allow_from=("shop/api",), isolate=True)


def endpoint(address, profile=WEB, serves=()):
    return AllocEndpoint(
        address=address, alloc_id=address, node_id="", job_id="", profile=profile, serves=serves
    )


def port(number):
    address = f"10.160.0.{number}"
    mac = f"02:00:00:00:00:{number:02x}"
    return Port(alloc_id=address, address=address, interface=f"veth{number}", mac=mac)


def ruleset(ports, endpoints, *, isolated=True):
    view = View(isolated=isolated, endpoints={peer.address: peer for peer in endpoints})
    return rules.ruleset(MEMBER, ports, view)


def nft(*words):
    return subprocess.run(["nft", *words], capture_output=True, text=True, check=True).stdout


def contents():
    """The kernel's objects, without handles, marker chains and the order of chains and elements."""
    objects = {}
    for entry in json.loads(nft("-json", "list", "ruleset"))["nftables"][1:]:
        [(kind, nft_object)] = entry.items()
        name = nft_object.get("chain", nft_object.get("name"))
        if not name.startswith("v"):
            body = (
                nft_object["expr"]
                if kind == "rule"
                else sorted(map(str, nft_object.get("elem", ())))
            )
            objects.setdefault((kind, nft_object["family"], name), []).append(body)
    return objects


def test_incremental_updates_leave_the_same_rules_as_a_fresh_load():
    rng, steps = random.Random(1), []
    for _ in range(12):
        endpoints = [
            endpoint(
                f"10.160.{node}.{host}", rng.choice(PROFILES), (f"10.159.0.{rng.randint(1, 3)}",)
            )
            for node in range(2)
            for host in rng.sample(range(2, 8), 4)
        ]
        ports = [port(number) for number in rng.sample(range(2, 8), rng.randint(0, 4))]
        steps.append(ruleset(ports, endpoints, isolated=rng.random() < 0.6))
    with own_network():
        PolicyKernel().load(steps[0])
        for old, new in itertools.pairwise(steps):
            nft("; ".join(nft_script.difference(old, new)))
            updated = contents()
            PolicyKernel().load(new)
            assert updated == contents()


def test_one_more_peer_among_thousands_is_one_new_element():
    peers = [endpoint(f"10.161.{n // 250}.{n % 250 + 2}") for n in range(5000)]
    known = [endpoint("10.160.0.2"), *peers]
    before, after = (
        ruleset([port(2)], peers) for peers in (known, [*known, endpoint("10.162.0.2")])
    )
    *forward, line = nft_script.difference(before, after)
    # This chain has the mark of cached verdicts.
    assert all(" nomadpy_policy forward" in line for line in forward)
    assert len(forward) < 10
    assert line.startswith("add element")
    assert line.endswith("{ 10.162.0.2 }")


def test_a_port_does_not_get_the_policy_of_its_addresses_previous_owner():
    stale = replace(endpoint("10.160.0.2"), alloc_id="previous")
    assert ruleset([port(2)], [stale]).sets["ip", "sources"].elements == {}


def test_a_virtual_address_leads_only_to_instances_that_a_local_job_may_reach():
    remote = [
        endpoint(f"10.160.1.{n}", profile, (f"10.159.0.{n}",)) for n, profile in enumerate(PROFILES)
    ]
    services = ruleset([port(2)], [endpoint("10.160.0.2"), *remote]).sets["ip", "services"]
    assert list(services.elements) == ["10.159.0.0", "10.159.0.1", "10.159.0.3"]


def test_an_isolated_job_admits_only_itself_and_the_jobs_that_it_lists():
    callers = [PRIVATE, Profile(namespace="shop", job="api"), WEB]
    assert [may_connect(caller, PRIVATE, isolated=False) for caller in callers] == [
        True,
        True,
        False,
    ]
    known = [endpoint(f"10.160.0.{n}", caller) for n, caller in enumerate(callers, 2)]
    built = ruleset([port(2), port(4)], known, isolated=False)
    inbound = built.sets["ip", "destinations"].elements["10.160.0.2"].removeprefix("goto ")
    *admitting, last = built.chains["ip", inbound].rules
    sets = [built.sets["ip", rule.partition("@")[2].split()[0]] for rule in admitting]
    assert ([list(address_set.elements) for address_set in sets], last) == (
        [["10.160.0.2"], ["10.160.0.3"]],
        "drop",
    )
    with own_network():
        PolicyKernel().load(built)


def test_standby_instances_serve_only_while_none_is_healthy():
    known = [endpoint("10.160.0.2"), replace(endpoint("10.160.1.2"), standby=("10.159.0.1",))]
    for extra, expected in (
        ((), "10.160.1.2"),
        ([endpoint("10.160.1.3", WEB, ("10.159.0.1",))], "10.160.1.3"),
    ):
        view = View(endpoints={peer.address: peer for peer in (*known, *extra)})
        assert rules.backends([port(2)], view) == {"10.159.0.1": [expected]}


@pytest.mark.parametrize(
    "damage",
    ["flush ruleset", "flush table ip nomadpy_policy", "delete table bridge nomadpy_policy"],
)
def test_removed_rules_are_detected_and_restored(damage):
    desired, kernel = ruleset([port(2)], [endpoint("10.160.0.2")]), PolicyKernel()
    with own_network():
        kernel.load(desired)
        expected = contents()
        assert kernel.verify()
        with open_events() as events:
            nft(damage)
            received = []
            with contextlib.suppress(BlockingIOError):
                while True:
                    received.append(events.recv(1 << 16))
        assert any(map(deletes_table, received)) == (not damage.startswith("flush table"))
        assert not kernel.verify()
        kernel.load(desired)
        assert contents() == expected


def test_a_reload_of_an_older_dump_is_detected(tmp_path):
    kernel = PolicyKernel()
    with own_network():
        kernel.load(ruleset([port(2)], [endpoint("10.160.0.2")]))
        (tmp_path / "dump").write_text("flush ruleset\n" + nft("list", "ruleset"))
        kernel.load(ruleset([], []))
        nft("-f", tmp_path / "dump")
        assert not kernel.verify()


def test_only_a_connections_own_ends_can_send_icmp_errors_about_it(tmp_path):
    send = "import socket,sys; s=socket.socket(2,3,1); s.bind((sys.argv[1],0)); s.sendto(bytes.fromhex(sys.argv[2]),(sys.argv[3],0))"
    peer, stranger = "10.160.0.2", "10.160.0.3"
    with (
        own_network(),
        contextlib.closing(
            Neighbor(tmp_path / "n", MEMBER.bridge, f"{MEMBER.gateway}/24", f"{peer}/24")
        ) as tasks,
        socket.socket(type=socket.SOCK_DGRAM) as connection,
        socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_ICMP) as errors,
    ):
        tasks.run("ip", "address", "add", f"{stranger}/24", "dev", "eth0")
        PolicyKernel().load(ruleset([port(2), port(3)], [endpoint(peer), endpoint(stranger)]))
        errors.settimeout(20)
        connection.sendto(b"x", (peer, 9))
        unreachable = errors.recv(1000)[20:]
        for sender in (stranger, peer):
            tasks.run(sys.executable, "-c", send, sender, unreachable.hex(), MEMBER.gateway)
        assert errors.recvfrom(1000)[1][0] == peer


VIRTUAL = MEMBER.config.service_cidr.replace(".0/", ".1/").partition("/")[0]
CALLER = endpoint("10.160.0.2")
INSTANCE = endpoint("10.160.1.2", serves=(VIRTUAL,))


@pytest.fixture
def new_socket(tmp_path):
    """Yield a function that opens a socket in the network of CALLER or INSTANCE, between which this host routes."""
    with own_network(), contextlib.ExitStack() as cleanup:
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        for peer, device in ((CALLER, MEMBER.bridge), (INSTANCE, f"{MEMBER.bridge[:-1]}x")):
            gateway = f"{peer.address[:-1]}1"
            host = Neighbor(tmp_path / peer.address, device, f"{gateway}/24", f"{peer.address}/24")
            cleanup.callback(host.close)
            host.run("ip", "route", "add", "default", "via", gateway)
        subprocess.run(["ip", "route", "add", VIRTUAL, "dev", device], check=True)
        yield lambda peer: cleanup.enter_context(
            socket_in(str(tmp_path / peer.address), socket.AF_INET, socket.SOCK_STREAM)
        )


@pytest.mark.parametrize("instances", [[], [INSTANCE]])
def test_a_held_connection_waits_for_a_listener_and_can_then_be_reset(new_socket, instances):
    kernel = PolicyKernel()
    unavailable = ruleset([port(2)], [CALLER, *instances])
    kernel.load(unavailable)
    assert new_socket(CALLER).connect_ex((VIRTUAL, 80)) == errno.ECONNREFUSED
    kernel.load(unavailable, [VIRTUAL])
    client = new_socket(CALLER)
    client.setblocking(False)
    client.connect_ex((VIRTUAL, 80))
    kernel.load(ruleset([port(2)], [CALLER, INSTANCE]), [VIRTUAL])
    assert not client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    server = new_socket(INSTANCE)
    server.bind((INSTANCE.address, 80))
    server.listen()
    wait(lambda: is_connected(client), "the connection", 30)
    server.close()
    client.settimeout(20)
    with pytest.raises(ConnectionResetError):
        client.recv(1)


def test_a_hold_ends_without_the_agent(new_socket, monkeypatch):
    monkeypatch.setattr(holds, "HOLD_S", 1)
    PolicyKernel().load(ruleset([port(2)], [CALLER]), [VIRTUAL])
    assert new_socket(CALLER).connect_ex((VIRTUAL, 80)) == errno.ECONNREFUSED
