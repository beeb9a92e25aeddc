"""The default drill's setup, a first deploy and a reference application on two guests, each behind another provider's NAT, over WireGuard.

Select it with `./run test-host -k two_sites`. The laptop and the routers are the lab's. Emulated guests are too slow
for the drill's database and for a quorum of two, so the first application is one web server, the reference application
is Redis with Sentinel, and the second host is a client.
"""

import contextlib
import os
import subprocess
from pathlib import Path

from jepsen_style.lab.lab import on_each
from jepsen_style.lab.providers import PROVIDERS, WEB_ONLY, running_site

from tests.host.guest import Guest
from tests.support.drill.default_site import default_site
from tests.support.drill.production_client import HOST_NAME, request
from tests.support.drill.reference_applications import OnCluster, Sentinel
from tests.support.waiting import wait

CLUSTER_PORTS = f"{WEB_ONLY}, 4646-4650"
"""Task ports stay closed, so requests can cross only through the tunnel."""
TAP_MAC = "52:54:00:00:00:02"
DOCKERFILE = r"""FROM scratch
COPY box /
RUN mkdir -p /www/cgi-bin && printf '#!/bin/sh\necho; seq 20000' >/www/cgi-bin/ledger && chmod +x /www/cgi-bin/ledger
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
"""
COMPOSE = f"services: {{web: {{build: ., x-nomadpy-expose: '{HOST_NAME}:8080'}}}}"


class Server(Guest):
    """A guest with a second interface, which leads to a site's router."""

    is_on = True

    def __init__(self, cache, name, cloud):
        tap = ("-netdev", f"tap,id=site,ifname={name},script=no,downscript=no")
        device = ("-device", f"virtio-net-pci,netdev=site,mac={TAP_MAC},romfile=")
        super().__init__(cache, "site", options=("-snapshot", "-smp", "1", *tap, *device))
        self.name, self.cloud, self.address = name, cloud, ""

    def deliver(self, ssh_key):
        self.power_on()
        self.run(
            f"hostname {self.name}; echo 127.0.1.1 {self.name} >>/etc/hosts; cat >>.ssh/authorized_keys;"
            "ip route delete default; systemctl start docker",
            stdin=ssh_key,
        )
        self.address = self.cloud.connect(self._plug, self.run)

    def _plug(self, port, name):
        subprocess.run(
            ["ip", "link", "set", self.name, "netns", self.cloud.namespace, "name", port],
            check=True,
        )
        self.run(f"ip link set $(ip -br link | awk '/{TAP_MAC}/ {{print $1}}') name {name}")

    def remove(self):
        try:
            journal = self.attempt("journalctl -o short-precise").stdout
            (self.cache / f"journal-{self.name}.log").write_text(journal)
        finally:
            self.cut_power()


def build_disk(cache):
    script = Path(__file__).with_name("image.sh")
    with (cache / "build-site.log").open("w") as log:
        command = ["unshare", "-m", script, cache, script.parents[2], "site"]
        assert subprocess.call(command, stdout=log, stderr=log) == 0, f"see {log.name}"


def test_the_readme_commands_deploy_across_nat(tmp_path):
    cache = Path(os.environ["NOMADPY_HOST_CACHE"])
    build_disk(cache)

    @contextlib.contextmanager
    def rent(laptop):
        with contextlib.ExitStack() as stack:
            servers = []
            for number, name in enumerate(("aws", "google"), 1):
                provider = PROVIDERS[name]._replace(open_ports=CLUSTER_PORTS)
                servers.append(
                    Server(cache, f"h{number}", stack.enter_context(running_site(provider, number)))
                )
                stack.callback(servers[-1].remove)
            key = (laptop.host.home / ".ssh/id_ed25519.pub").read_text()
            on_each(servers, lambda server: server.deliver(key))
            yield servers

    with default_site(tmp_path, rent=rent) as site:
        site.allows_vxlan = False
        (site.project / "Dockerfile").write_text(DOCKERFILE)
        (site.project / "compose.yaml").write_text(COMPOSE)
        site.laptop.host.run(
            "install -D /bin/busybox notes/box/bin/busybox; chroot notes/box /bin/busybox --install -s /bin"
        )
        site.create_cluster()
        site.laptop.type_in(site.up_command)
        # One of these responses crosses the tunnel, in packets of the full size.
        for host in site.hosts:
            reply = wait(lambda host=host: request(host, site.tls), f"HTTPS through {host.name}")
            assert len(reply.body.split()) == 20000
        nodes = site.get("/v1/network/status")["Nodes"]
        assert [(n["Address"], n["Backend"]) for n in nodes] == [
            (h.address, "wireguard") for h in site.hosts
        ]
        for host, other in (site.hosts, site.hosts[::-1]):
            assert f"{other.address}:4650" in host.run("wg show all endpoints")
            # The smaller of the sites' MTUs is 1460.
            assert host.run("cat /sys/class/net/$(wg show interfaces)/mtu") == "1380"
        site.nomadpy("down")
        check_reference_application(site)


def check_reference_application(site):
    sentinel = Sentinel(OnCluster(site))
    sentinel.deploy()
    sentinel.wait_for_primary()
    containers = [sentinel.container(name) for name in (*sentinel.servers, *sentinel.sentinels)]
    assert {host for host, _ in containers} == set(site.hosts)
    for host, container in containers:
        assert host.run(f"docker exec {container} cat /proc/self/cgroup").startswith("0::")
    with sentinel.traffic(clients=1) as requests:
        sentinel.update()
    assert requests
    assert not [sent.error for sent in requests if sent.error]
    assert not sentinel.lost_writes()
