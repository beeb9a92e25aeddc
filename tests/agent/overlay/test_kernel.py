"""The tunnels, routes and rules on two hosts that are network namespaces, without agents."""

import contextlib
import os
import socket
from unittest import mock

import pytest
from msgspec.structs import replace

from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.network.generation import RulesetCheck
from nomadpy.agent.overlay import host
from nomadpy.agent.overlay.kernel import Kernel
from nomadpy.agent.overlay.membership import BRIDGE, VXLAN, Member
from nomadpy.doctor.connectivity import check_routes
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint, NodeSubnet
from nomadpy.provisioning.host.survey import survey
from tests.support.network_namespaces import Neighbor, entered, ip, own_network

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.failif(os.geteuid() != 0, reason="network namespaces need root"),
]

CONFIG = ClusterNetwork(enabled=True, allow_unencrypted=True)
ROWS = [
    NodeSubnet(
        subnet=f"10.160.{n}.0/24",
        node_id=f"n{n}",
        endpoint=Endpoint(address=f"10.88.0.{n + 1}", vxlan=True),
    )
    for n in range(3)
]
MEMBERS = [Member(config=CONFIG, subnet=row.subnet, tunnels=(VXLAN,), mtu=1450) for row in ROWS]


def join(directory, number, member=None):
    kernel, row = Kernel(str(directory), Firewall(str(directory))), ROWS[number]
    kernel.acquire(row.node_id)
    configure(kernel, number, member)
    return kernel


def configure(kernel, number, member=None):
    kernel.configure(
        ROWS[number].node_id,
        member or MEMBERS[number],
        ROWS,
        address=ROWS[number].endpoint.address,
        private_key="",
        keepalive=False,
    )


@pytest.fixture
def first(tmp_path):
    """The kernel of this thread's host, which has a task at 10.160.0.2. The second host is the namespace `peer`."""
    with own_network(), contextlib.ExitStack() as stack:
        peer = Neighbor(tmp_path / "peer", "lan", "10.88.0.1/24", "10.88.0.2/24")
        stack.callback(peer.close)
        kernel = join(tmp_path, 0)
        stack.callback(kernel.close)
        with entered(tmp_path / "peer"):
            stack.callback(join(tmp_path, 1).close)
        task = Neighbor(tmp_path / "task", "veth", "192.0.2.1/32", "10.160.0.2/24")
        stack.callback(task.close)
        ip("link", "set", "veth", "master", BRIDGE)
        task.run("ip", "route", "add", "default", "via", "10.160.0.1")
        host.run("sysctl", "-w", "net.ipv4.ip_forward=1")
        yield kernel


def first_to_arrive(tmp_path, *sources, timeout_s=10):
    """Send from each of the peer's addresses in turn, and return the one that the task hears from first."""
    with entered(tmp_path / "task"):
        task = socket.socket(type=socket.SOCK_DGRAM)
    with task, entered(tmp_path / "peer"):
        task.bind(("10.160.0.2", 7000))
        task.settimeout(timeout_s)
        for source in sources:
            ip("address", "replace", f"{source}/32", "dev", VXLAN)
            with socket.socket(type=socket.SOCK_DGRAM) as sender:
                sender.bind((source, 0))
                sender.sendto(b"hello", ("10.160.0.2", 7000))
        return task.recvfrom(100)[1][0]


@pytest.mark.usefixtures("first")
def test_a_node_can_send_only_from_its_own_subnet(tmp_path):
    assert first_to_arrive(tmp_path, "10.160.2.9", "10.160.1.9") == "10.160.1.9"
    host.run("nft", "flush", "ruleset")
    assert first_to_arrive(tmp_path, "10.160.2.9", "10.160.1.9") == "10.160.2.9"


def test_vxlan_is_accepted_only_from_nodes_even_after_a_flush(first, tmp_path):
    assert first_to_arrive(tmp_path, "10.160.1.9") == "10.160.1.9"
    moved = replace(ROWS[1], endpoint=Endpoint(address="10.88.0.9", vxlan=True))
    first.update(MEMBERS[0], [(ROWS[1], moved)], keepalive=False)
    host.run("nft", "flush", "ruleset")
    with pytest.raises(TimeoutError):
        first_to_arrive(tmp_path, "10.160.1.9", timeout_s=0.5)
    ip("xfrm", "policy", "flush")
    assert first_to_arrive(tmp_path, "10.160.1.9") == "10.160.1.9"


@pytest.mark.parametrize(
    "damage",
    [
        "nft flush ruleset",
        f"ip link set {VXLAN} address 02:00:00:00:00:09",
        f"ip link delete {VXLAN}",
        f"ip link set {BRIDGE} down",
        "ip route del 10.160.1.0/24",
    ],
)
def test_damage_is_noticed_and_repaired(first, tmp_path, damage):
    assert first.is_intact(MEMBERS[0])
    host.run(*damage.split())
    assert not first.is_intact(MEMBERS[0])
    configure(first, 0)
    assert first.is_intact(MEMBERS[0])
    assert first_to_arrive(tmp_path, "10.160.1.9") == "10.160.1.9"


@pytest.mark.usefixtures("first")
def test_the_gateway_keeps_its_mac_address_as_allocations_come_and_go():
    before = host.run("ip", "-brief", "link", "show", BRIDGE).split()[2]
    ip("link", "add", "lowest", "address", "02:00:00:00:00:01", "master", BRIDGE, "type", "veth")
    assert host.run("ip", "-brief", "link", "show", BRIDGE).split()[2] == before


def test_a_peer_that_moves_or_leaves_is_updated_in_place(first):
    moved = replace(ROWS[2], endpoint=Endpoint(address="10.88.0.33", vxlan=True))
    first.update(MEMBERS[0], [(ROWS[2], moved)], keepalive=False)
    state = host.run("sh", "-c", "bridge fdb; nft list ruleset")
    assert (state.count("10.88.0.33"), state.count("10.88.0.3 ")) == (2, 0)
    first.update(MEMBERS[0], [(moved, None)], keepalive=False)
    state = host.run("sh", "-c", "bridge fdb; nft list ruleset; ip route; ip neigh")
    assert "10.88.0.33" not in state
    assert "10.160.2." not in state
    assert first.is_intact(MEMBERS[0])


def test_a_second_agent_or_a_new_subnet_cannot_take_over_a_bridge_in_use(first, tmp_path):
    with pytest.raises(host.OverlayError, match="another agent"):
        join(tmp_path, 2)
    with pytest.raises(host.OverlayError, match=r"former subnet 10\.160\.0\.0/24"):
        configure(first, 0, MEMBERS[2])
    first.close()
    with pytest.raises(host.OverlayError, match="another agent"):
        join(tmp_path, 2)


@pytest.mark.usefixtures("first")
def test_a_host_route_in_the_cluster_range_is_a_conflict_but_a_default_route_is_not():
    ip("route", "add", "0.0.0.0/1", "via", "10.88.0.2")
    assert host.conflict(CONFIG) == ""
    ip("route", "add", "10.0.0.0/8", "via", "10.88.0.2")
    assert "10.0.0.0/8 on interface lan overlaps 10.160.0.0/11" in host.conflict(CONFIG)


@pytest.mark.usefixtures("first")
def test_setup_and_doctor_see_the_routes_in_a_vpns_own_table(tmp_path):
    ip("rule", "add", "priority", "5270", "lookup", "52")
    ip("route", "add", "throw", "172.16.0.0/12", "table", "52")
    assert not list(check_routes())
    ip("route", "add", "10.128.0.0/9", "dev", "lan", "table", "52")
    assert host.policy_routes() == ["10.128.0.0/9"]
    assert "10.128.0.0/9" in survey(print, [], str(tmp_path), "/")["routes"]
    assert "routing table 52 sends it to lan" in next(check_routes()).message


@pytest.mark.usefixtures("first")
def test_rules_are_listed_again_only_after_a_transaction_or_a_failure():
    listing = mock.Mock(side_effect=[True, False, True])
    check = RulesetCheck(listing)
    assert [check.passes(), check.passes()] == [True, True]
    host.run("nft", "add", "table", "ip", "other")
    assert [check.passes(), check.passes(), check.passes()] == [False, True, True]
