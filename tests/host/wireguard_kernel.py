"""Run in the guest: two hosts, one behind NAT, connect their tasks with the agent's WireGuard and policy code.

It starts no agent, so it finishes even when emulation is very slow. Each step prints a line.
"""

import contextlib
import os
import socket
import subprocess
import tempfile
import time

from msgspec.structs import replace

from nomadpy.agent.network.firewall import Firewall
from nomadpy.agent.overlay import keys
from nomadpy.agent.overlay.host import run
from nomadpy.agent.overlay.kernel import Kernel
from nomadpy.agent.overlay.membership import WIREGUARD, Member
from nomadpy.agent.policy import rules
from nomadpy.agent.policy.kernel import PolicyKernel
from nomadpy.agent.policy.view import Port, View
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint, NodeSubnet
from nomadpy.models.network.policy import AllocEndpoint, Profile
from nomadpy.runtime import libc
from nomadpy.runtime.entropy import SystemEntropy

NAMESPACES = ("public", "nat", "private", "public-task", "private-task")
TOPOLOGY = """
ip -n public -batch - <<END
link add eth0 type veth peer name outside netns nat
address add 192.0.2.1/24 dev eth0
link set eth0 up
END
ip -n nat -batch - <<END
link add inside type veth peer name eth0 netns private
address add 192.0.2.2/24 dev outside
address add 192.168.0.1/24 dev inside
link set outside up
link set inside up
END
ip -n private -batch - <<END
address add 192.168.0.2/24 dev eth0
link set eth0 up
route add default via 192.168.0.1
END
for name in public nat private; do ip netns exec $name sysctl -qw net.ipv4.ip_forward=1; done
ip netns exec nat iptables -t nat -A POSTROUTING -o outside -j MASQUERADE --random
"""
VIRTUAL = "10.159.0.1"
PAYLOAD = bytes(50_000)


@contextlib.contextmanager
def entered(name):
    with open("/proc/thread-self/ns/net") as before, open(f"/run/netns/{name}") as target:
        libc.setns(target.fileno(), libc.CLONE_NEWNET)
        try:
            yield
        finally:
            libc.setns(before.fileno(), libc.CLONE_NEWNET)


class TunnelPeer:
    def __init__(self, name, number, address, directory):
        self.name, self.key = name, keys.generate(SystemEntropy(), 0)
        endpoint = Endpoint(address=address, public_key=self.key.public)
        self.row = NodeSubnet(subnet=f"10.160.{number}.0/24", node_id=name, endpoint=endpoint)
        config = ClusterNetwork(enabled=True, isolate_namespaces=True)
        self.member = Member(config=config, subnet=self.row.subnet, tunnels=(WIREGUARD,), mtu=1420)
        self.kernel, self.policy = Kernel(directory, Firewall(directory)), PolicyKernel()
        self.task = f"10.160.{number}.2"
        self.port = Port(alloc_id=name, address=self.task, interface="veth", mac="02:0:0:0:0:2")

    def configure(self, hosts):
        with entered(self.name):
            self.kernel.configure(
                self.name,
                self.member,
                [host.row for host in hosts],
                address=self.row.endpoint.address,
                private_key=self.key.private,
                keepalive=True,
            )
            assert self.kernel.is_intact(self.member)

    def start_task(self):
        inside = f"{self.name}-task"
        with entered(self.name):
            peer = f"peer name eth0 mtu 1420 address {self.port.mac} netns {inside}"
            run("ip", *f"link add veth master nomadpy0 up mtu 1420 type veth {peer}".split())
            lines = f"address add {self.task}/24 dev eth0\nlink set eth0 up\nroute add default via {self.member.gateway}\n"
            run("ip", "-n", inside, "-batch", "-", stdin=lines)
            self.policy.route_through_host(self.member, self.port, f"/run/netns/{inside}")

    def enforce(self, endpoints):
        view = View(endpoints={endpoint.address: endpoint for endpoint in endpoints})
        with entered(self.name):
            self.policy.load(rules.ruleset(self.member, [self.port], view))

    def endpoint(self, namespace, serves=()):
        profile = Profile(namespace=namespace, job=self.name)
        return AllocEndpoint(
            address=self.task,
            alloc_id=self.name,
            node_id="",
            job_id="",
            profile=profile,
            serves=serves,
        )


def source_seen(source, target, address="", wait_s=120):
    """Transfer full-sized packets, and return the address that the target sees; "" if no connection opens."""
    with entered(f"{target.name}-task"):
        listener = socket.create_server(("", 7000))
    with listener, entered(f"{source.name}-task"):
        deadline = time.monotonic() + wait_s
        while time.monotonic() < deadline:
            try:
                client = socket.create_connection((address or target.task, 7000), 5)
            except OSError:
                time.sleep(1)
                continue
            server, (seen, _) = listener.accept()
            with client, server:
                client.settimeout(60)
                server.settimeout(60)
                client.sendall(PAYLOAD)
                assert server.makefile("rb").read(len(PAYLOAD)) == PAYLOAD
            return seen
    return ""


def check(directory):
    hosts = public, private = (
        TunnelPeer("public", 0, "192.0.2.1", directory),
        TunnelPeer("private", 1, "192.168.0.2", directory),
    )
    for host in hosts:
        host.configure(hosts)
        host.start_task()
        host.enforce([public.endpoint("shop"), private.endpoint("shop", (VIRTUAL,))])

    def connect_both_directions():
        assert source_seen(public, private, VIRTUAL) == public.task
        assert source_seen(private, public) == private.task
        with entered("public"):
            key, endpoint = run("wg", "show", WIREGUARD, "endpoints").split()
        assert (key, endpoint.partition(":")[0]) == (private.key.public, "192.0.2.2")

    connect_both_directions()
    print("connected", flush=True)

    before, private.key = private.row, keys.generate(SystemEntropy(), 0)
    private.row = replace(before, endpoint=replace(before.endpoint, public_key=private.key.public))
    with entered("public"):
        public.kernel.update(public.member, [(before, private.row)], keepalive=True)
    private.configure(hosts)
    connect_both_directions()
    print("rotated", flush=True)

    public.enforce([public.endpoint("shop"), private.endpoint("other")])
    assert not source_seen(private, public, wait_s=10)
    print("blocked", flush=True)


if __name__ == "__main__":
    try:
        script = "".join(f"ip netns add {name}\n" for name in NAMESPACES) + TOPOLOGY
        subprocess.run(["sh", "-ec", script], check=True)
        with tempfile.TemporaryDirectory() as directory:
            check(directory)
    finally:
        for name in NAMESPACES:
            if os.path.exists(f"/run/netns/{name}"):
                run("ip", "netns", "delete", name)
