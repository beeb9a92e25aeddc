"""Cross-node TCP throughput of the cluster network, next to hand-configured tunnels of the same kind.

    sudo ./run bench network [--seconds 2] [--rounds 15]

Every host is a network namespace on one bridge. Two of them run real agents, with one `bridge` allocation each. Two other pairs
have the same tunnel, bridge and container namespace, created with `ip` and `wg`: one with the single masquerade rule that containers
need for outbound traffic, and one without any firewall. `iperf3` measures each pair in turn, with both ends pinned to one core. The
ratio is the median of each round's ratio, because other work on the machine affects neighboring runs alike.
"""

import argparse
import json
import os
import statistics
import subprocess
from pathlib import Path

from nomadpy.agent.overlay.host import wireguard_obstacle
from nomadpy.agent.overlay.keys import generate
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.lan_hosts import LanHost, lan
from tests.support.real_cluster import group, job, on_node, shell
from tests.support.waiting import wait

Endpoint = tuple[str, str]
"""A container's network namespace and its address."""

CLUSTER_NETWORK = "cluster network"


def in_netns(namespace: object, *command: str) -> list[str]:
    """Return the command that runs another one in a network namespace."""
    return ["nsenter", f"--net={namespace}", *command]


def allocations(hosts: list[LanHost]) -> list[Endpoint]:
    """Start a cluster with one allocation on each host."""
    server = hosts[0]
    server.init("-raw-exec")
    hosts[1].join(server, "-node", hosts[1].name, "-raw-exec")
    if wireguard_obstacle():
        server.cli("network", "enable", "-allow-unencrypted")
    api = server.api()
    wait(
        lambda: sum(bool(node["Backend"]) for node in api.get("/v1/network/status")["Nodes"]) == 2,
        "both nodes to join",
    )
    endpoints = []
    for host in hosts:
        tasks = group(shell("exec sleep 3600"), Networks=[{"Mode": "bridge"}])
        api.put("/v1/jobs", {"Job": job(host.name, tasks, Constraints=[on_node(host.name)])})
        [stub] = wait(lambda name=host.name: server.running(name), "the allocation to run")
        address = api.get(f"/v1/allocation/{stub['ID']}")["NetworkStatus"]["Address"]
        endpoints.append((f"/run/nomadpy/network/{stub['ID']}/netns", address))
    return endpoints


def connect_manually(hosts: list[LanHost], *, masquerade: bool) -> list[Endpoint]:
    """Connect one container on each host through a tunnel."""
    keys = [generate(SystemEntropy(), 0) for _ in hosts]
    endpoints = []
    for local, remote in ((0, 1), (1, 0)):
        host, peer = hosts[local], hosts[remote]
        container = Path(f"{host.namespace}.container")
        container.touch()
        if wireguard_obstacle():
            mtu, tunnel = (
                1450,
                f"ip link add tun type vxlan id 9 dstport 4789 remote {peer.address}",
            )
        else:
            mtu = 1420
            tunnel = f"""ip link add tun type wireguard
                echo {keys[local].private} | wg set tun listen-port 51820 private-key /dev/stdin \
                    peer {keys[remote].public} allowed-ips 0.0.0.0/0 endpoint {peer.address}:51820"""
        script = f"""
            {tunnel}
            ip address add 10.9.9.{local + 1}/24 dev tun; ip link set tun mtu {mtu} up
            ip route add 10.9.{remote}.0/24 via 10.9.9.{remote + 1}
            echo 1 > /proc/sys/net/ipv4/ip_forward
            ip link add br0 type bridge; ip address add 10.9.{local}.1/24 dev br0; ip link set br0 up
            unshare --net={container} true
            ip link add veth mtu {mtu} type veth peer eth0 mtu {mtu} netns {container}
            ip link set veth master br0 up
            nsenter --net={container} sh -ec 'ip address add 10.9.{local}.2/24 dev eth0
                ip link set eth0 up; ip route add default via 10.9.{local}.1'
            """
        if masquerade:
            script += "iptables -t nat -A POSTROUTING -s 10.9.0.0/16 ! -d 10.9.0.0/16 -j MASQUERADE"
        subprocess.run(in_netns(host.namespace, "sh", "-ec", script), check=True)
        endpoints.append((str(container), f"10.9.{local}.2"))
    return endpoints


def measure(ends: list[Endpoint], seconds: int) -> tuple[float, float]:
    """Return one TCP stream's Gbit/s, and its Gbit per CPU second, which other work disturbs less."""
    (sender, _), (receiver, address) = ends
    pinned = ("taskset", "-c", str(min(os.sched_getaffinity(0))), "iperf3")
    listen = in_netns(receiver, *pinned, "--server", "--one-off", "--forceflush")
    with subprocess.Popen(listen, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            server.stdout.readline()
            send = in_netns(sender, *pinned, "--client", address, "--time", str(seconds), "--json")
            end = json.loads(subprocess.check_output(send, timeout=seconds + 60))["end"]
        finally:
            server.kill()
    rate, cpu = end["sum_received"]["bits_per_second"] / 1e9, end["cpu_utilization_percent"]
    return rate, rate * 100 / (cpu["host_total"] + cpu["remote_total"])


def main() -> None:
    """Print each pair's throughput, and ours as a share of it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    with lan() as add_host:
        hosts = [add_host(f"h{number}", 10 + number) for number in range(1, 7)]
        pairs = {
            CLUSTER_NETWORK: allocations(hosts[:2]),
            "by hand": connect_manually(hosts[2:4], masquerade=True),
            "by hand, no firewall": connect_manually(hosts[4:], masquerade=False),
        }
        results: dict[str, list[tuple[float, float]]] = {name: [] for name in pairs}
        for number in range(options.rounds):
            for name in list(pairs)[:: -1 if number % 2 else 1]:
                results[name].append(measure(pairs[name], options.seconds))
        for host in hosts[:2]:
            host.stop()
            host.nomadpy("node", "cleanup", "-force", "-config", host.config_dir)
    print(
        f"\n{'VXLAN' if wireguard_obstacle() else 'WireGuard'}; load average {os.getloadavg()[0]:.1f}"
    )
    print(f"{'':22}{'Gbit/s':>8}{'ours':>7}{'Gbit/CPU s':>12}{'ours':>7}")
    for name, rounds in results.items():
        line = f"{name:22}"
        for column, width in ((0, 8), (1, 12)):
            shares = [
                a[column] / b[column] for a, b in zip(results[CLUSTER_NETWORK], rounds, strict=True)
            ]
            median = statistics.median(sample[column] for sample in rounds)
            line += f"{median:{width}.2f}{statistics.median(shares):7.0%}"
        print(line)


if __name__ == "__main__":
    main()
