"""On the README's cluster, private ports stay closed through real firewall reloads, agent downtime and a reboot."""

import contextlib
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from nomadpy.agent.namespace_sockets import socket_in
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

COMPOSE = """
services:
  cache:
    image: redis:local
    restart: always
    ports: ["127.0.0.1:9000:6379"]
"""
GROUP = """
  group "NAME" {
    meta { nomadpy_public_ports = "PUBLIC" }
    network {
      mode = "MODE"
      port "http" {}
    }
    service {
      name = "NAME"
      port = "http"
      ingress {
        host_names = ["NAME.example"]
        middleware { RULE }
      }
    }
    task "server" {
      driver = "exec"
      config {
        command = "/usr/bin/python3"
        args    = ["-m", "http.server", "${NOMAD_PORT_http}"]
      }
    }
  }
"""
ALLOW = 'allow = ["192.0.2.0/24"]'
GROUPS = {"host": ("host", ALLOW), "bridge": ("bridge", ALLOW), "open": ("host", "compress = true")}


def connects(caller, address, port):
    with socket_in(f"/proc/{caller.pid}/ns/net", socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.settimeout(0.2)
        return not sock.connect_ex((address, port))


@contextlib.contextmanager
def never_reached(caller, targets):
    """Keep connecting while the body runs, so that a brief opening also fails."""
    done = threading.Event()

    def is_reached(target):
        while not done.wait(0.02):
            if connects(caller, *target):
                return True
        return connects(caller, *target)

    with ThreadPoolExecutor(len(targets)) as pool:
        results = {target: pool.submit(is_reached, target) for target in targets}
        try:
            yield
        finally:
            done.set()
    assert not [target for target, result in results.items() if result.result()]


def deploy(site):
    """Return each group's dynamic port."""
    (site.project / "compose.yaml").write_text(COMPOSE)
    site.nomadpy("up")
    groups = "".join(
        GROUP.replace("NAME", name)
        .replace("MODE", mode)
        .replace("RULE", rule)
        .replace("PUBLIC", "http" if name == "open" else "")
        for name, (mode, rule) in GROUPS.items()
    )
    (site.project / "wiki.hcl").write_text(f'job "wiki" {{{groups}}}')
    site.nomadpy("job run wiki.hcl")
    return {name: site.get(f"/v1/service/{name}")[0]["Port"] for name in GROUPS}


def test_private_ports_never_open(tmp_path):
    with default_site(tmp_path, hosts=1) as site:
        [host], outsider = site.hosts, site.laptop.host
        site.create_cluster()
        host.run("ufw --force reset")
        ports = deploy(site)
        [node] = site.get("/v1/network/status")["Nodes"]
        outsider.run(f"ip route add {node['Subnet']} via {host.address}")
        [stub] = site.get("/v1/job/notes-cache/allocations")
        cache = site.get(f"/v1/allocation/{stub['ID']}")["NetworkStatus"]["Address"]
        private = [(host.address, ports["host"]), (host.address, ports["bridge"])]
        private += [(f"{cache.rpartition('.')[0]}.1", 9000), (cache, 6379)]

        def wait_until_serving(targets):
            wait(lambda: all(connects(host, *target) for target in targets), "the private ports")
            wait(lambda: connects(outsider, host.address, ports["open"]), "the ordinary port")

        # A firewall that denies by default would hide an opening.
        host.run("ufw default allow incoming; ufw default allow routed")
        reloads = ("ufw --force enable && ufw reload", "systemctl restart nftables")
        with never_reached(outsider, private):
            for command in reloads:
                host.run(command)
                wait_until_serving(private)
            host.run("systemctl stop nomadpy")
            for command in reloads:
                host.run(command)
                wait_until_serving(private[:1] + private[2:])
            assert "nomadpy" not in host.run("nft list tables")
            host.run("systemctl start nomadpy")
            wait_until_serving(private)
            host.reboot()
            wait_until_serving(private[:3])
        listing = site.nomadpy("network exposure")
        assert [name for name, port in ports.items() if f":{port}/" in listing] == ["open"]
        assert "host firewall" not in listing
        assert (
            "Ports open outside the cluster: 22, " in site.laptop.attempt("nomadpy doctor").stdout
        )
        host.run("ufw default deny incoming; ufw allow 4646/tcp")
        rows = site.get("/v1/network/exposure")["Ports"]
        assert {row["Port"] for row in rows if "firewall" not in row["Protection"]} == {4646}

        # Without the agent's rules, the same probe gets through.
        host.run("systemctl stop nomadpy; nft flush ruleset; ip xfrm policy flush")
        wait(lambda: connects(outsider, *private[0]), "the unprotected port")
