"""Two hosts behind the real ufw, the real firewalld or a default-deny nftables ruleset, set up as a new user would.

The tests of each firewall share a cluster and run in order.
"""

import re
import signal
from types import SimpleNamespace

import pytest

from nomadpy.doctor.packets import HOST, connect
from tests.support.private_hosts import OUTSIDE_NAME, WebTask, private_lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

NFTABLES = """flush ruleset
table inet site {
  chain inbound {
    type filter hook input priority filter; policy drop;
    ct state vmap { established : accept, related : accept, invalid : drop }
    iif lo accept
    tcp dport 22 accept
  }
  chain routed {
    type filter hook forward priority filter; policy drop;
  }
}"""
RELOAD = {
    "ufw": "ufw reload; ufw disable; ufw --force enable",
    "firewalld": "firewall-cmd --reload",
    "nftables": "nft -f /etc/nftables.conf",
}
PROBES = ("task-dns", "task-to-node", "node-to-node")


def enable(host, firewall):
    if firewall == "ufw":
        host.sh("cd /usr/share/ufw; cp iptables/*.rules ufw.conf /etc/ufw; ufw --force enable")
    elif firewall == "firewalld":
        host.start_dbus()
        host.daemon("firewalld --nofork --nopid --log-target console --log-file /run/firewalld.log")
        wait(lambda: host.sh("firewall-cmd --state", check=False) == "running", "firewalld")
    else:
        (host.files / "etc/nftables.conf").write_text(NFTABLES)
        host.sh(RELOAD[firewall])


def follow_advice(host, output):
    print(output)
    commands = re.findall(r"run as root: `(.*?)`", output)
    assert commands
    host.sh("\n".join(commands))


def statuses(findings, *checks):
    return {finding["Status"] for check in checks for finding in findings[check]}


def is_open(host, port):
    return not connect(HOST, host.address, port)


@pytest.fixture(
    scope="module",
    params=[
        "ufw",
        *(pytest.param(name, marks=pytest.mark.long) for name in ("firewalld", "nftables")),
    ],
)
def site(request):
    with private_lan() as add_host:
        server, client = add_host("h1", 11), add_host("h2", 12)
        for host in (server, client):
            enable(host, request.param)
        server.start_docker()
        output = server.init("-raw-exec")
        assert not is_open(server, 4646)
        follow_advice(server, output)
        server.cli("network", "enable", "-allow-unencrypted")
        join_output = client.join(server, "-node", "h2", "-raw-exec")
        for host in (server, client):
            wait(lambda host=host: "nomadpy-" in host.sh("ip route"), "the tunnel")
        yield SimpleNamespace(
            firewall=request.param,
            server=server,
            client=client,
            join_output=join_output,
            container=WebTask(server, server, "docker", "host"),
            bridged=WebTask(
                server, server, "raw_exec", "bridge", Proxy={"Port": 8080, "Publish": True}
            ),
            remote=WebTask(server, client, "raw_exec", "bridge"),
            remote_host_mode=WebTask(server, client, "raw_exec", "host"),
        )


def test_tasks_reach_their_nodes_dns_proxy_and_tasks_and_the_outside(site):
    for task in (site.container, site.bridged):
        assert task.reaches(OUTSIDE_NAME, "outside")
        assert task.reaches(f"{site.bridged.name}.proxy.nomad:8080", site.bridged.name)
    # Nobody has run a firewall command on this host yet.
    assert site.remote.reaches(OUTSIDE_NAME, "outside")
    neighbor = site.remote_host_mode
    assert site.remote.reaches(f"{site.client.address}:{neighbor.port}", neighbor.name)


def test_other_hosts_get_in_only_after_the_operator_runs_the_commands_from_join(site):
    assert not is_open(site.client, site.remote_host_mode.port)
    # Like Docker's, mapped ports bypass the input rules.
    assert is_open(site.client, site.remote.port) == (site.firewall != "nftables")
    [finding] = site.server.doctor(site.server)["node-to-node"]
    assert finding["Status"] == "warn"
    for blocked in ("h2 on TCP 4646", "h2 on TCP 4649", "h2 on TCP 32000"):
        assert blocked in finding["Message"]

    follow_advice(site.client, site.join_output)
    for task in (site.remote, site.remote_host_mode):
        assert site.container.reaches(f"{site.client.address}:{task.port}", task.name)
    address = site.remote.alloc["NetworkStatus"]["Address"]
    assert site.bridged.reaches(f"{address}:{site.remote.port}", site.remote.name)


def test_a_published_port_stays_closed_until_the_operator_runs_the_command_from_doctor(site):
    assert not is_open(site.server, 8080)
    follow_advice(
        site.server, "\n".join(f["Fix"] for f in site.server.doctor(site.server)["firewall"])
    )
    assert is_open(site.server, 8080)
    wait(
        lambda: statuses(site.server.doctor(site.server), "firewall", *PROBES) == {"ok"},
        "doctor to pass",
    )


def test_doctor_sees_packet_loss_that_the_filter_rules_do_not_show(site):
    chain = 'chain c { type filter hook prerouting priority raw; iifname "docker0" drop; }'
    site.server.sh(f"nft 'table ip loss {{ {chain}; }}'")
    site.client.sh(
        """nft 'table ip loss { chain c { type filter hook prerouting priority raw; udp dport 4650-4651 drop; }; }'"""
    )
    findings = site.server.doctor(site.server)
    for host in (site.server, site.client):
        host.sh("nft delete table ip loss")
    assert [findings[check][0]["Status"] for check in PROBES] == ["fail", "warn", "warn"]
    assert "from docker0" in findings["task-dns"][0]["Message"]
    assert "through the tunnel" in findings["node-to-node"][0]["Message"]


def test_doctor_on_either_host_sees_a_forward_rule_that_blocks_only_the_cluster_network(site):
    assert statuses(site.client.doctor(site.server), "network-path") == {"ok"}
    chain = 'chain c { type filter hook forward priority 10; iifname "nomadpy-*" drop; }'
    site.client.sh(f"nft 'table ip loss {{ {chain}; }}'")
    here, there = (host.doctor(site.server) for host in (site.client, site.server))
    site.client.sh("nft delete table ip loss")
    assert statuses(here, *PROBES) == {"ok"}
    assert "not deliver packets from tasks to tasks" in here["network-path"][0]["Message"]
    assert "not deliver packets from the host to tasks on h2" in there["network-path"][0]["Message"]


def test_tasks_and_opened_ports_work_after_a_reload(site):
    site.client.sh(RELOAD[site.firewall])
    assert is_open(site.client, 4646)
    assert site.remote.reaches(OUTSIDE_NAME, "outside")
    assert site.remote.reaches(f"{site.bridged.name}.proxy.nomad:8080", site.bridged.name)


def test_containers_work_after_a_reload_or_doctor_reports_that_dockers_rules_are_gone(site):
    site.server.sh(RELOAD[site.firewall])
    assert site.container.reaches(f"{site.bridged.name}.proxy.nomad:8080", site.bridged.name)
    if site.firewall == "nftables":
        [finding] = site.server.doctor(site.server)["task-to-node"]
        assert "systemctl restart docker" in finding["Fix"]
    else:
        assert site.container.reaches(OUTSIDE_NAME, "outside")


def test_the_rules_outlive_the_agent_until_node_cleanup(site):
    site.client.stop(signal.SIGKILL)
    assert site.remote.reaches(OUTSIDE_NAME, "outside")
    cleanup = ("node", "cleanup", "-force", "-config", site.client.config_dir)
    assert "host firewall" in site.client.nomadpy(*cleanup)
    assert "nomad" not in site.client.sh("nft list ruleset; iptables-save").lower()
    assert "host firewall" not in site.client.nomadpy(*cleanup)
    with site.client.listen(4649), site.client.listen(5432):
        assert is_open(site.client, 4649)
        assert not is_open(site.client, 5432)
