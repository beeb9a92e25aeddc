"""Three hosts join a VXLAN cluster network, and their allocations stay connected whatever happens to the hosts.

The tests share the cluster and run in order. `./run test-host` covers WireGuard.
"""

import shutil
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.support.lan_hosts import lan
from tests.support.real_cluster import group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ECHO = (
    "import socket; s = socket.create_server(('', 7000)); "
    "[(c.sendall(a[0].encode().ljust(200000)), c.close()) for c, a in iter(s.accept, None)]"
)
CLIENT_SCRIPT = "import socket, sys; print(socket.create_connection((sys.argv[1], 7000), 2).makefile().read().strip())"
HIDDEN = "WireGuard is hidden"


@pytest.fixture(scope="module")
def without_wireguard(tmp_path_factory):
    """Fail the agents' probe, so that they use VXLAN on any kernel."""
    wrapper = tmp_path_factory.mktemp("bin") / "unshare"
    wrapper.write_text(
        f'#!/bin/sh\ncase "$*" in *"type wireguard") echo {HIDDEN} >&2; exit 1;; esac\n'
        f'exec {shutil.which("unshare")} "$@"\n'
    )
    wrapper.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(wrapper.parent), prepend=":")
        yield


@pytest.fixture(scope="module")
def cluster(without_wireguard):
    with lan() as add_host:
        hosts = [add_host(f"h{number}", 10 + number) for number in (1, 2, 3)]
        hosts[1].ip("link set eth0 mtu 1400")
        hosts[0].init("-raw-exec")
        for host in hosts[1:]:
            host.join(hosts[0], "-node", host.name, "-raw-exec")
        yield SimpleNamespace(hosts=hosts, server=hosts[0], tasks={})


def nodes(cluster):
    return {node["Name"]: node for node in cluster.server.api().get("/v1/network/status")["Nodes"]}


def start(cluster, name, host):
    task = shell(f'exec {sys.executable} -S -c "{ECHO}"')
    spec = job(name, group(task, Networks=[{"Mode": "bridge"}]), Constraints=[on_node(host.name)])
    api = cluster.server.api()
    api.put("/v1/jobs", {"Job": spec})
    [stub] = wait(lambda: cluster.server.running(name), f"{name} to run")
    alloc = api.get(f"/v1/allocation/{stub['ID']}")
    return SimpleNamespace(id=alloc["ID"], address=alloc["NetworkStatus"]["Address"])


def in_netns(namespace, *command):
    words = ["nsenter", f"--net={namespace}", *command]
    return subprocess.run(words, capture_output=True, text=True, timeout=60).stdout.strip()


def source_seen(source, target):
    """The address from which the target sees a connection, after a response of many packets."""
    namespace = f"/run/nomadpy/network/{source.id}/netns"
    return in_netns(namespace, sys.executable, "-S", "-c", CLIENT_SCRIPT, target.address)


def all_connected(cluster):
    tasks = list(cluster.tasks.values())
    return all(source_seen(a, b) == a.address for a in tasks for b in tasks if a is not b)


def test_without_wireguard_or_consent_nodes_use_their_local_bridge_and_explain_why(cluster):
    wait(
        lambda: (
            [("-allow-unencrypted" in n["Problem"]) for n in nodes(cluster).values()]
            == [False, True, True]
        ),
        "the added nodes to report the problem",
    )
    assert all(HIDDEN in nodes(cluster)[name]["Problem"] for name in ("h2", "h3"))
    assert nodes(cluster)["h1"]["Backend"] == "local"
    cluster.early = start(cluster, "early", cluster.hosts[1])
    assert cluster.early.address.startswith("172.26.")
    assert "instead of the cluster network" in cluster.server.cli(
        "alloc", "status", cluster.early.id
    )
    assert "nomadpy" not in in_netns(cluster.hosts[1].namespace, "ip", "link")
    assert "nomadpy-" not in in_netns(cluster.server.namespace, "ip", "link")


def test_a_node_with_a_conflicting_route_joins_once_the_route_is_gone(cluster):
    cluster.hosts[2].ip("route add 10.74.0.0/16 via 10.88.0.1")
    cluster.server.cli("network", "enable", "-allow-unencrypted")
    wait(lambda: "10.74.0.0/16 on interface eth0" in nodes(cluster)["h3"]["Problem"], "a conflict")
    assert not nodes(cluster)["h3"]["Subnet"]
    cluster.hosts[2].ip("route del 10.74.0.0/16")
    wait(lambda: all(n["Backend"] == "vxlan" for n in nodes(cluster).values()), "all nodes to join")


def test_new_allocations_reach_each_other_with_their_own_address_and_old_ones_keep_theirs(cluster):
    for host in cluster.hosts:
        # As Docker leaves it.
        in_netns(host.namespace, "iptables", "-P", "FORWARD", "DROP")
        cluster.tasks[host.name] = task = start(cluster, f"on-{host.name}", host)
        assert nodes(cluster)[host.name]["Subnet"].startswith(task.address.rpartition(".")[0] + ".")
    wait(lambda: all_connected(cluster), "the allocations to connect")
    assert [alloc["ID"] for alloc in cluster.server.running("early")] == [cluster.early.id]
    assert in_netns(
        cluster.hosts[1].namespace, sys.executable, "-c", CLIENT_SCRIPT, cluster.early.address
    )


def test_an_allocations_mtu_follows_its_nodes_interface(cluster):
    for name, mtu in (("h1", 1450), ("h2", 1350)):
        namespace = f"/run/nomadpy/network/{cluster.tasks[name].id}/netns"
        assert f" mtu {mtu} " in in_netns(namespace, "ip", "link", "show", "eth0")


def test_a_firewall_reload_and_deleted_interfaces_and_routes_are_repaired(cluster):
    first, second, third = cluster.hosts
    in_netns(first.namespace, "nft", "flush", "ruleset")
    second.ip("link delete nomadpy-vx")
    third.ip("route flush dev nomadpy-vx")
    assert not all_connected(cluster)
    wait(lambda: all_connected(cluster), "the repair")
    wait(lambda: "senders" in in_netns(first.namespace, "nft", "list", "ruleset"), "the rules")


def test_peers_follow_a_nodes_new_address(cluster):
    cluster.hosts[2].change_address(23)
    wait(lambda: nodes(cluster)["h3"]["Address"] == "10.88.0.23", "the new address")
    wait(lambda: all_connected(cluster), "the allocations to reconnect")


def test_traffic_flows_without_agents_and_a_client_restores_its_tunnel_without_servers(cluster):
    for host in cluster.hosts:
        host.stop(signal.SIGKILL)
    assert all_connected(cluster)
    client = cluster.hosts[1]
    # A reboot loses these, too.
    client.ip("link delete nomadpy-vx")
    in_netns(client.namespace, "nft", "flush", "ruleset")
    client.start()
    wait(lambda: all_connected(cluster), "the tunnel to come back from the disk")
    client.stop()


def test_cleanup_removes_the_interfaces_routes_and_rules(cluster):
    for host in cluster.hosts:
        host.nomadpy("node", "cleanup", "-force", "-config", host.config_dir)
        leftovers = in_netns(
            host.namespace, "sh", "-c", "ip link; ip route; nft list ruleset; iptables-save"
        )
        assert "nomadpy" not in leftovers
        assert "10.64." not in leftovers
