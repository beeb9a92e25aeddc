"""The default drill's setup and first deploy, without an address flag, on models of providers' networks."""

import contextlib
import json

import pytest
from jepsen_style.lab.lab import running_lab
from jepsen_style.lab.providers import PROVIDERS, running_site

from tests.support.drill.default_site import default_site
from tests.support.drill.laptop import Laptop
from tests.support.drill.production_checks import ledger_errors
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


def addresses(get):
    """Return each host's address, which RPC, tunnels and task ports must share."""
    servers = {row["Name"]: row["Address"] for row in get("/v1/cluster/status")["Servers"]}
    nodes = get("/v1/network/status")["Nodes"]
    for node in nodes:
        assert not node["Problem"]
        assert servers.get(node["Name"]) in (None, f"{node['Address']}:4647")
        assert (
            get(f"/v1/node/{node['ID']}")["Attributes"]["unique.network.ip-address"]
            == node["Address"]
        )
    return [node["Address"] for node in nodes]


@pytest.mark.parametrize("name", PROVIDERS)
def test_the_readme_commands_deploy_the_application(tmp_path, name):
    provider = PROVIDERS[name]

    @contextlib.contextmanager
    def rent(laptop):
        with running_site(provider) as cloud:
            hosts = [laptop.rent_server(f"h{number}", "provisioned") for number in (1, 2, 3)]
            for host in hosts:
                cloud.move_in(host)
            yield hosts

    with default_site(tmp_path, rent=rent) as site:
        site.deploy()
        assert "point it to 100.64.1." in " ".join(site.laptop.transcript.split())
        assert not ledger_errors(list(site.client.ledger), site.client.stored())
        is_encrypted = "wireguard" in site.get("/v1/network/status")["Nodes"][0]["Backend"]
        network = (
            "100.64.1" if name == "digitalocean" and is_encrypted else provider.links[-1].network
        )
        assert addresses(site.get) == [f"{network}.{number}" for number in (2, 3, 4)]


def test_a_host_firewall_is_opened_with_consent_and_an_address_can_be_corrected(tmp_path):
    with running_lab(tmp_path) as lab, running_site(PROVIDERS["digitalocean"]) as cloud:
        laptop = Laptop(lab, "project")
        laptop.accepts_firewall_rules = False
        first, second = hosts = [laptop.rent_server(name, "provisioned") for name in ("h1", "h2")]
        for host in hosts:
            cloud.move_in(host)
            host.install("ufw")
            host.run(
                "sed -i /^IPT_SYSCTL/d /etc/default/ufw; ufw logging off; ufw allow 22/tcp; ufw --force enable"
            )
        second.run("systemd-run busybox httpd -f -p 80")
        run = laptop.type_in

        def get(path):
            return json.loads(laptop.attempt(f"nomadpy operator api -X GET {path}").stdout)

        assert "ufw allow 443/tcp" in run(f"nomadpy cluster init -ssh root@{first.address}")
        run("nomadpy network enable -allow-unencrypted")
        add = f"nomadpy cluster add -yes -server -client root@{second.address}"
        printed = run(add, fails=True)
        assert "cannot reach h1 at 100.64.1.2 on TCP 4646, TCP 4647" in printed
        assert "in use by busybox" in printed
        assert "4647" not in first.run("ufw status")
        second.run("test ! -e /opt/nomadpy")
        assert "cannot reach" not in run(f"{add} -open-firewall")
        assert "Anywhere" not in first.run("ufw status | grep 20000")

        before = addresses(get)
        assert "cannot reach h2" in run(
            "nomadpy cluster address -advertise 10.19.0.3 h2", fails=True
        )
        assert addresses(get) == before
        other = "100.64.1" if before[0] == "10.114.0.2" else "10.114.0"
        for number in (2, 3):
            wait(
                lambda: (
                    "true"
                    in laptop.attempt("nomadpy operator autopilot health -t '{{.Healthy}}'").stdout
                ),
                "healthy servers",
            )
            run(f"nomadpy cluster address -open-firewall -advertise {other}.{number} h{number - 1}")
        wait(
            lambda: other in get("/v1/network/status")["Nodes"][1]["Address"], "the tunnel to move"
        )
        assert addresses(get) == [f"{other}.2", f"{other}.3"]
