"""The agent's exceptions in real iptables and nftables rulesets, checked with packets from a task and from another host."""

import asyncio
import contextlib
import socket
import subprocess
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.agent.host_firewall import iptables
from nomadpy.agent.host_firewall.access import Access
from nomadpy.agent.host_firewall.controller import HostFirewall
from nomadpy.agent.host_firewall.ruleset import Ruleset
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.overlay.membership import Membership
from nomadpy.agent.proxy.table import Listener, Table
from nomadpy.models.nodes.proxy import ProxiedService
from tests.support.network_namespaces import Neighbor, own_network

pytestmark = pytest.mark.real_time

GATEWAY, TASK, OTHER_HOST = "172.26.64.1", "172.26.64.2", "10.77.0.2"
PROXY, DATABASE = 8080, 5432
# More ports than fit in one iptables rule.
ACCESS = Access(bridges=("nomad",), ports=frozenset(("tcp", PROXY - n) for n in range(20)))


def nft(rules, hook="input", table="inet site"):
    chain = f"chain {hook.upper()} {{ type filter hook {hook} priority 0; {rules}; }}"
    return f"nft 'table {table} {{ chain last {{ counter reject; }}; {chain}; }}'"


def sh(script):
    return subprocess.run(
        ["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def connects(namespace, address, port, timeout_s=0.3):
    with socket_in(namespace, socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.settimeout(timeout_s)
        return sock.connect_ex((address, port)) == 0


def listing():
    return sh("nft --stateless list ruleset; iptables-legacy -S")


@pytest.fixture
def net(tmp_path):
    with own_network(), contextlib.ExitStack() as stack:
        for name, device, local_ip, peer_ip in (
            ("task", "nomad", GATEWAY, TASK),
            ("other", "eth0", "10.77.0.1", OTHER_HOST),
        ):
            neighbor = Neighbor(tmp_path / name, device, f"{local_ip}/24", f"{peer_ip}/24")
            stack.callback(neighbor.close)
            neighbor.run("ip", "route", "add", "default", "via", local_ip)
            server = stack.enter_context(
                socket_in(str(tmp_path / name), socket.AF_INET, socket.SOCK_STREAM)
            )
            server.bind((peer_ip, 80))
            server.listen()
        sh("sysctl -w net.ipv4.ip_forward=1")
        for port in (PROXY, DATABASE):
            stack.enter_context(socket.create_server(("", port)))
        yield SimpleNamespace(task=str(tmp_path / "task"), other=str(tmp_path / "other"))


@pytest.mark.parametrize(
    "rules",
    [
        "iptables-nft -P INPUT DROP",
        "iptables-legacy -A INPUT -m comment --comment 'the \"rest\" -j ACCEPT' -j REJECT",
        "iptables -N last; iptables -A last -p tcp -j REJECT; iptables -A INPUT -j last",
        nft("policy drop"),
        nft("counter; ct state new jump last"),
        nft("policy drop; pkttype host limit rate 5/second reject; counter"),
        nft(
            "ct state vmap { invalid : drop }; meta l4proto { tcp, udp } reject", table="ip filter"
        ),
        nft("reject") + "; iptables -A INPUT -j REJECT",
    ],
)
def test_only_tasks_reach_only_the_listed_ports_and_removal_restores_the_ruleset(net, rules):
    sh(rules)
    before = listing()
    assert not connects(net.task, GATEWAY, PROXY)
    assert Ruleset().reconcile("a", ACCESS)
    assert connects(net.task, GATEWAY, PROXY, 10)
    assert not connects(net.task, GATEWAY, DATABASE)
    assert not connects(net.other, GATEWAY, PROXY)
    assert Ruleset().reconcile("a", ACCESS) == []
    Ruleset().reconcile("a", Access())
    assert listing() == before


def test_a_host_without_a_default_deny_is_left_alone(net):
    sh(nft("ct state invalid drop; limit rate over 900/second drop; tcp dport 23 drop"))
    sh("iptables -A INPUT -p tcp --dport 23 -j DROP")
    assert Ruleset().reconcile("a", ACCESS) == []


def test_forwarding_opens_in_one_direction(net):
    sh(nft("policy drop", hook="forward"))
    Ruleset().reconcile("a", ACCESS)
    assert connects(net.task, OTHER_HOST, 80, 10)
    assert not connects(net.other, TASK, 80)


@pytest.mark.parametrize(
    ("rules", "deny"),
    [
        (nft("policy drop"), f"nft add rule inet site INPUT ip saddr {TASK} drop"),
        ("iptables -A INPUT -j DROP", f"iptables -I INPUT 3 -s {TASK} -j DROP"),
    ],
)
def test_two_agents_keep_their_own_rules_behind_the_operators_explicit_deny(net, rules, deny):
    agents = {"a": ACCESS, "b": Access(bridges=("nomad",), ports=frozenset({("tcp", DATABASE)}))}
    for change, is_allowed in ((rules, True), (deny, False)):
        sh(change)
        assert all(Ruleset().reconcile(*agent) for agent in agents.items())
        assert not any(Ruleset().reconcile(*agent) for agent in agents.items())
        for port in (PROXY, DATABASE):
            assert connects(net.task, GATEWAY, port, 10 if is_allowed else 0.3) == is_allowed


def test_a_bridge_with_an_uplink_gets_no_exceptions(net):
    sh(nft("policy drop"))
    sh(
        "ip link add shared type bridge; ip link add uplink master shared type vxlan id 7 dstport 4789"
    )
    assert Ruleset().reconcile("a", Access(bridges=("shared",), ports=ACCESS.ports)) == []


def test_a_restarted_agent_repairs_reloads_without_servers_until_the_operator_opts_out(
    net, tmp_path
):
    reload = f"nft flush ruleset; {nft('reject')}"
    services = [
        ProxiedService(namespace="default", name=f"s{p}", port=p) for p in (PROXY, DATABASE)
    ]
    repairs = asyncio.Queue()

    def agent(manage=True):
        return HostFirewall(
            tmp_path,
            Membership(),
            list,
            bridge="nomad",
            agent_ports=(),
            ingress_http_port=80,
            manage=manage,
            on_reload=lambda: repairs.put_nowait(None),
            end_with_agent=False,
        )

    async def scenario():
        sh(reload)
        taken = {Listener("tcp", GATEWAY, DATABASE)}
        first = agent()
        await first.allow(Table(services=services, addresses=(GATEWAY,)), taken)
        await first.allow_task_ports({("tcp", DATABASE)})
        assert connects(net.task, GATEWAY, DATABASE, 10)
        await first.allow_task_ports(set())
        assert connects(net.task, GATEWAY, PROXY, 10)
        assert not connects(net.task, GATEWAY, DATABASE)
        running = asyncio.create_task(agent().run())
        for _ in range(2):
            sh(reload)
            await asyncio.wait_for(repairs.get(), 60)
            assert connects(net.task, GATEWAY, PROXY, 10)
        # https://github.com/moby/moby/issues/12294: nothing is denied, but the NAT rules are gone.
        sh("nft flush ruleset")
        await asyncio.wait_for(repairs.get(), 20)
        sh(reload)
        await asyncio.wait_for(repairs.get(), 60)
        running.cancel()
        await agent(manage=False).run()
        assert "nomadpy" not in listing()

    asyncio.run(scenario())


@given(
    st.text(st.characters(exclude_characters="\n")) | st.sampled_from([" -j DROP", '" -j DROP "'])
)
def test_a_comment_never_changes_the_meaning_of_an_iptables_rule(comment):
    quoted = comment.replace("\\", "\\\\").replace('"', '\\"')
    for target in ("ACCEPT", "DROP"):
        rules = f'-P INPUT ACCEPT\n-A INPUT -m comment --comment "{quoted}" -j {target}\n'
        assert bool(iptables.parse("iptables", rules).denying_chains()) == (target == "DROP")
