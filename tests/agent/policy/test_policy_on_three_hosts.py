"""On three hosts, tasks talk by name and virtual address, and policy blocks what it should.

The tests share the cluster and run in order.
"""

import json
import signal
import subprocess
import sys
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.lan_hosts import lan
from tests.support.real_cluster import SECOND, group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# CNI keeps address leases in one directory per subnet, which concurrent tests on this machine must not share.
CIDR = "10.192.0.0/16"

SERVE = (
    "import socket; s = socket.create_server(('', 5432)); "
    "[(c.sendall(f'{c.getsockname()[0]} {a[0]}'.encode()), c.close()) for c, a in iter(s.accept, None)]"
)
CLIENT_SCRIPT = "import socket, sys; print(socket.create_connection((sys.argv[1], int(sys.argv[2])), 1.5).recv(99).decode())"
STREAM = """
import socket, time
peer = socket.create_server(("", 7000)).accept()[0]
while peer.send(b"."):
    time.sleep(0.05)
"""
FOLLOW = """
import socket, time
while (peer := socket.socket()).connect_ex(("HOST", 7000)):
    time.sleep(0.1)
peer.recv(10, socket.MSG_WAITALL)
print("open", flush=True)
peer.settimeout(3)
try:
    while peer.recv(99):
        pass
except TimeoutError:
    print("silent")
"""
CHECK = {"Name": "up", "Type": "tcp", "Interval": SECOND, "Timeout": SECOND, "AddressMode": "alloc"}


@pytest.fixture(scope="module")
def cluster():
    with lan() as add_host:
        hosts = [add_host(f"h{number}", 10 + number) for number in (1, 2, 3)]
        server = hosts[0]
        server.init("-raw-exec")
        api = server.api()
        settings = {"AllowUnencrypted": True, "IsolateNamespaces": True, "CIDR": CIDR}
        api.put("/v1/network/configuration", api.get("/v1/network/configuration") | settings)
        for host in hosts[1:]:
            host.join(server, "-node", host.name, "-raw-exec")
        wait(
            lambda: sum(bool(n["Backend"]) for n in api.get("/v1/network/status")["Nodes"]) == 3,
            "all nodes to join",
        )
        api.put("/v1/namespace/other", {"Name": "other"})
        site = SimpleNamespace(hosts=hosts, server=server, api=api)
        submit_db(site)
        submit(site, "web", "h1")
        submit(site, "guest", "h2", namespace="other")
        egress = {"Egress": {"Allow": ["10.88.0.13", "10.88.0.13/32"]}}
        submit(site, "locked", "h2", namespace="other", NetworkPolicy=egress)
        site.db2, site.db3 = running(site, "db", count=2)
        [site.web] = running(site, "web")
        [site.guest] = running(site, "guest", "other")
        [site.locked] = running(site, "locked", "other")
        yield site


def member(node, **fields):
    task = shell(f'exec {sys.executable} -S -c "{SERVE}"')
    return group(
        task, name=node, Constraints=[on_node(node)], **{"Networks": [{"Mode": "bridge"}], **fields}
    )


def submit(cluster, name, node, namespace="default", **fields):
    spec = job(name, member(node, Services=[{"Name": name}]), Namespace=namespace, **fields)
    cluster.api.put("/v1/jobs", {"Job": spec})


def submit_db(cluster, **fields):
    """On h2 it declares no port. On h3 it has a mapped port, a health check and a proxy."""
    network = {"Mode": "bridge", "ReservedPorts": [{"Label": "sql", "Value": 15432, "To": 5432}]}
    proxied = {
        "Name": "pooled",
        "PortLabel": "sql",
        "AddressMode": "alloc",
        "Proxy": {"Port": 6432},
    }
    services = [{"Name": "db", "PortLabel": "sql", "Checks": [CHECK]}, proxied]
    groups = (
        member("h2", Services=[{"Name": "db"}]),
        member("h3", Networks=[network], Services=services),
    )
    cluster.api.put("/v1/jobs", {"Job": job("db", *groups, **fields)})


def running(cluster, name, namespace="default", count=1):
    def poll():
        stubs = cluster.api.get(f"/v1/job/{name}/allocations", namespace=namespace)
        live = [s for s in stubs if (s["ClientStatus"], s["DesiredStatus"]) == ("running", "run")]
        return len(live) == count and sorted(live, key=lambda stub: stub["TaskGroup"])

    allocs = [
        cluster.api.get(f"/v1/allocation/{stub['ID']}", namespace=namespace)
        for stub in wait(poll, f"{name} to run")
    ]
    return [
        SimpleNamespace(
            id=alloc["ID"],
            address=alloc["NetworkStatus"]["Address"],
            namespace=f"/run/nomadpy/network/{alloc['ID']}/netns",
        )
        for alloc in allocs
    ]


def in_netns(namespace, *command):
    words = ["nsenter", f"--net={namespace.namespace}", *command]
    return subprocess.run(words, capture_output=True, text=True, timeout=60).stdout.strip()


def as_task(task, *command):
    """Run a command with the task's network and resolver."""
    script = (
        f'mount --bind /run/nomadpy/network/{task.id}/resolv.conf /etc/resolv.conf && exec "$@"'
    )
    return in_netns(task, "unshare", "--mount", "sh", "-c", script, "sh", *command)


def try_connect(task, host, port=5432):
    """The address that answered and the source that it saw, or [] without a connection."""
    return as_task(task, sys.executable, "-S", "-c", CLIENT_SCRIPT, host, str(port)).split()


def resolve(task, name):
    return {line.split()[0] for line in as_task(task, "getent", "ahostsv4", name).splitlines()}


def check(cluster, *words, status):
    host = cluster.server
    ca = next(host.config_dir.glob("nomad*-ca.pem"))
    target = (
        "-address",
        f"https://{host.address}:4646",
        "-ca-cert",
        ca,
        "-token",
        host.admin_token(),
    )
    return host.nomadpy("network", "check", *target, *words, status=status)


def test_a_short_name_reaches_every_instance_on_an_undeclared_port_with_the_callers_address(
    cluster,
):
    seen = set()

    def both_instances_respond():
        seen.add(tuple(try_connect(cluster.web, "db")))
        return {(db.address, cluster.web.address) for db in (cluster.db2, cluster.db3)} <= seen

    wait(both_instances_respond, "both instances to answer")
    [cluster.virtual] = resolve(cluster.web, "db")
    assert cluster.virtual.startswith("10.63.")
    db_addresses = {cluster.db2.address, cluster.db3.address}
    wait(
        lambda: resolve(cluster.web, "db.alloc.nomad") == db_addresses, "DNS to list both instances"
    )
    assert resolve(cluster.web, "db.service.nomad") == {"10.88.0.12", "10.88.0.13"}
    assert not resolve(cluster.guest, "db")
    assert not resolve(cluster.guest, "db.default.virtual.nomad")


@pytest.mark.parametrize("br_netfilter", ["0", "1"])
def test_an_instance_reaches_itself_and_its_neighbor_with_or_without_br_netfilter(
    cluster, br_netfilter
):
    for host in cluster.hosts:
        in_netns(host, "sysctl", f"net.bridge.bridge-nf-call-iptables={br_netfilter}")
    wait(
        lambda: try_connect(cluster.db2, "db")[:1] == [cluster.db2.address], "an answer from itself"
    )
    assert try_connect(cluster.guest, cluster.locked.address) == [
        cluster.locked.address,
        cluster.guest.address,
    ]
    assert not try_connect(cluster.guest, cluster.db2.address)


def test_another_namespace_is_blocked_across_nodes_and_check_names_the_rule(cluster):
    assert not try_connect(cluster.guest, cluster.db3.address)
    assert not try_connect(cluster.guest, cluster.virtual)
    assert not try_connect(cluster.web, cluster.guest.address)
    assert 'add "other/guest" to allow_from' in check(cluster, "other/guest", "db:5432", status=2)
    assert "same namespace" in check(cluster, "web", "db", status=0)


def test_mapped_ports_and_the_proxy_stay_open(cluster):
    assert try_connect(cluster.guest, "10.88.0.13", 15432) == [cluster.db3.address, "10.88.0.12"]
    wait(lambda: try_connect(cluster.web, "pooled.proxy.nomad", 6432), "the proxy")


def test_a_node_reaches_its_allocations_from_its_own_address(cluster):
    """Connections to a mapped port have that source, and so do the ARP requests for them."""
    node = cluster.hosts[1]
    node.ip("neighbor flush all")
    connect = "import socket, sys; print(socket.create_connection((sys.argv[1], 5432), 2, (sys.argv[2], 0)).recv(99).decode())"
    seen = in_netns(node, sys.executable, "-c", connect, cluster.db2.address, node.address)
    assert seen.split() == [cluster.db2.address, node.address]


def test_egress_is_limited_to_the_listed_blocks(cluster):
    assert try_connect(cluster.locked, "10.88.0.13", 15432)
    connect = "import socket, sys; socket.create_connection((sys.argv[1], 4646), 2); print('open')"
    for address in ("10.88.0.11", "10.88.0.12"):
        assert in_netns(cluster.guest, sys.executable, "-c", connect, address) == "open"
        assert not in_netns(cluster.locked, sys.executable, "-c", connect, address)
    assert resolve(cluster.locked, "locked.other.alloc.nomad") == {cluster.locked.address}


def test_a_task_that_reconfigures_its_network_gains_nothing(cluster):
    guest, db = cluster.guest, cluster.db2
    [link] = json.loads(in_netns(db, "ip", "-json", "address", "show", "eth0"))
    in_netns(guest, "ip", "route", "add", db.address, "dev", "eth0")
    in_netns(
        guest, "ip", "neighbor", "replace", db.address, "lladdr", link["address"], "dev", "eth0"
    )
    assert not try_connect(guest, db.address)
    in_netns(guest, "ip", "route", "del", db.address)

    def received(task):
        """Count echo requests, which arrive even if the reply goes elsewhere."""
        rows = [
            row.split() for row in in_netns(task, "grep", "^Icmp:", "/proc/net/snmp").splitlines()
        ]
        return int(dict(zip(*rows, strict=True))["InEchos"])

    send = (
        "import socket, sys, time; s = socket.socket(2, 3, 1); s.setsockopt(0, 19, 1); "
        "s.bind((sys.argv[1], 0)); s.sendto(bytes([8, 0, 247, 255, 0, 0, 0, 0]), (sys.argv[2], 0)); "
        "time.sleep(0.3)"
    )
    in_netns(db, sys.executable, "-c", send, db.address, cluster.db3.address)
    assert received(cluster.db3) == 1
    in_netns(guest, sys.executable, "-c", send, db.address, cluster.db3.address)
    assert received(cluster.db3) == 1

    for task, address in ((guest, "fd00::1/64"), (db, "fd00::2/64")):
        in_netns(task, "ip", "address", "add", address, "dev", "eth0", "nodad")
    probe = (
        "import socket; s = socket.socket(10); s.settimeout(1); print(s.connect_ex(('fd00::2', 1)))"
    )
    refused = "111"
    assert in_netns(db, sys.executable, "-c", probe) == refused
    assert in_netns(guest, sys.executable, "-c", probe) not in ("", refused)


def test_allow_from_opens_a_running_job_to_one_other_job(cluster):
    submit_db(cluster, NetworkPolicy={"AllowFrom": ["other/guest"]})
    for db in (cluster.db2, cluster.db3):
        wait(lambda target=db: try_connect(cluster.guest, target.address), "the policy to apply")
    wait(lambda: try_connect(cluster.guest, "db.default.virtual.nomad"), "the virtual address")
    assert not resolve(cluster.locked, "db.default.virtual.nomad")
    assert not try_connect(cluster.locked, cluster.db3.address)
    assert not try_connect(cluster.db3, cluster.guest.address)
    assert [db.id for db in running(cluster, "db", count=2)] == [cluster.db2.id, cluster.db3.id]


def test_removing_an_entry_cuts_off_an_open_connection(cluster):
    def python(task, code):
        words = ["nsenter", f"--net={task.namespace}", sys.executable, "-S", "-c", code]
        return subprocess.Popen(words, stdout=subprocess.PIPE, text=True)

    with (
        python(cluster.db3, STREAM) as server,
        python(cluster.guest, FOLLOW.replace("HOST", cluster.db3.address)) as client,
    ):
        try:
            assert client.stdout.readline() == "open\n"
            submit_db(cluster)
            assert client.communicate(timeout=60)[0] == "silent\n"
            assert server.poll() is None
        finally:
            server.kill()
            client.kill()
    submit_db(cluster, NetworkPolicy={"AllowFrom": ["other/guest"]})
    wait(lambda: try_connect(cluster.guest, cluster.db3.address), "the entry to apply again")


def test_a_reused_address_inherits_nothing_from_a_node_whose_agent_is_down(cluster):
    cluster.hosts[2].stop(signal.SIGKILL)
    former = cluster.guest
    cluster.api.delete("/v1/job/guest", namespace="other")
    second = cluster.hosts[1]
    wait(
        lambda: f"{former.address} " not in in_netns(second, "nft", "list", "ruleset"),
        "the removal",
    )
    # The address plugin assigns the one after this.
    [leases] = Path("/var/lib/cni/networks").glob(f"*-10.192.*/{cluster.locked.address}")
    (leases.parent / "last_reserved_ip.0").write_text(str(IPv4Address(former.address) - 1))
    submit(cluster, "heir", "h2", namespace="other")
    [cluster.heir] = running(cluster, "heir", "other")
    assert cluster.heir.address == former.address
    assert former.address in in_netns(
        cluster.hosts[2], "nft", "list", "table", "ip", "nomadpy_policy"
    )
    assert not try_connect(cluster.heir, cluster.db3.address)
    wait(lambda: try_connect(cluster.locked, cluster.heir.address), "its own namespace to connect")


def test_rules_outlive_the_agents_and_are_repaired_without_servers(cluster):
    second = cluster.hosts[1]
    for host in (cluster.server, second):
        host.stop(signal.SIGKILL)

    def is_enforced():
        return try_connect(cluster.db2, cluster.virtual) and not try_connect(
            cluster.heir, cluster.db2.address
        )

    assert is_enforced()
    in_netns(second, "nft", "flush", "ruleset")
    second.start()
    wait(is_enforced, "the rules to come back from the disk")
    in_netns(second, "nft", "flush", "ruleset")
    wait(is_enforced, "the repair")
    second.stop()


def test_cleanup_removes_the_rules(cluster):
    for host in cluster.hosts:
        host.nomadpy("node", "cleanup", "-force", "-config", host.config_dir)
        assert "nomadpy" not in in_netns(host, "nft", "list", "ruleset")
