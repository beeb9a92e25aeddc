"""The README's commands on hosts that have only IPv6, and on a mix of those and dual-stack hosts."""

import contextlib
import socket

import pytest

from tests.support.drill import disaster
from tests.support.drill.default_site import default_site, suite_of
from tests.support.drill.production_checks import ledger_errors
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

MAPPED_PORT_JOB = """
job "mapped" {
  group "web" {
    network {
      mode = "bridge"
      port "http" {
        to = 80
      }
    }
    service {
      name     = "mapped"
      provider = "nomad"
      port     = "http"
      check {
        type     = "tcp"
        interval = "2s"
        timeout  = "1s"
      }
    }
    update {
      min_healthy_time = "1s"
    }
    task "web" {
      driver = "exec"
      config {
        command = "/bin/busybox"
        args    = ["httpd", "-f", "-p", "80"]
      }
    }
  }
}
"""


def rented(*has_ipv4):
    def rent(laptop):
        return contextlib.nullcontext(
            [
                laptop.rent_server(f"h{number}", suite=suite_of(number), has_ipv4=flag)
                for number, flag in enumerate(has_ipv4, start=1)
            ]
        )

    return rent


def build_the_database_image(site):
    """The lab's registry has only IPv4, like some public ones, so the laptop uploads this image too."""
    compose = site.project / "compose.yaml"
    compose.write_text(compose.read_text().replace(f"{site.registry.host}/postgres", "db:local"))
    site.laptop.host.run("docker build -qt db:local images/postgres")


@pytest.mark.parametrize(
    "has_ipv4", [(False, False, False), (True, False, True)], ids=["ipv6-only", "mixed"]
)
def test_the_readme_deploys_serves_https_and_restores_backups(tmp_path, has_ipv4):
    with default_site(tmp_path, rent=rented(*has_ipv4)) as site:
        build_the_database_image(site)
        site.deploy()
        assert site.laptop.transcript.count("cannot connect to anything outside the cluster") == 1
        advertised = {node["Address"] for node in site.get("/v1/nodes")}
        assert advertised == {host.address6 for host in site.hosts}
        assert "Tunnel problems" not in site.nomadpy("network status")

        with site.step("Update"):
            site.change_code()
            site.nomadpy("up")
        with site.step("Reboot", outage=True):
            site.hosts[1].reboot()

        (site.project / "mapped.hcl").write_text(MAPPED_PORT_JOB)
        site.nomadpy("job run mapped.hcl")
        (service,) = wait(lambda: site.get("/v1/service/mapped"), "the registration")
        for host in site.hosts:
            url = f"http://[{service['Address']}]:{service['Port']}/missing"
            assert host.run(f"curl -gs -m 10 -o /dev/null -w '%{{http_code}}' '{url}'") == "404"
        site.nomadpy("job stop -purge mapped")

        acknowledged = list(site.client.ledger)
        with disaster.enabled_backups(site):
            site.client.stop()
            disaster.destroy(site)
            site.hosts.append(site.laptop.rent_server("new", has_ipv4=False))
            site.nomadpy(disaster.restore_command(site.hosts))
            client, site.client = site.client, None
            site.wait_until_working()
            assert not ledger_errors(acknowledged, client.stored())
            assert not ledger_errors(acknowledged, client.stored("uploads"))


def test_a_cluster_on_ipv4_gets_a_host_without_it_by_the_commands_that_setup_prints(tmp_path):
    with default_site(tmp_path) as site:
        site.deploy()
        new = site.laptop.rent_server("h4", has_ipv4=False)
        add = f"cluster add root@{new.address}"
        printed = site.nomadpy(add, fails=True)
        assert "has no IPv4 address" in printed
        moves = [line.strip() for line in printed.splitlines() if "cluster address" in line]
        assert len(moves) == 3

        # With VXLAN, the hosts that have moved cannot reach the others.
        with site.step("Move to IPv6", outage=True):
            for command in moves:
                site.laptop.type_in(f"{command} -open-firewall")
        site.nomadpy(add)
        assert "Tunnel problems" not in site.nomadpy("network status")
        for host in site.hosts:
            assert "10.88.0." not in host.run("ufw status")
            socket.create_connection((host.address, 4646), 10).close()
