"""Setup offers to close dynamic ports, and changes nothing without consent."""

import sys

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.commands.cluster.port_offer import offer_closed_ports
from tests.support.lan_hosts import lan

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

COMMAND = "nomadpy cluster set network.dynamic_ports_allow=none"


def test_a_public_host_gets_the_offer_until_the_operator_decides(monkeypatch, capsys):
    with lan() as add_host:
        host = add_host("h1", 11)
        # The address exists only in this namespace, which has no way out.
        host.ip("address add 11.0.0.1/32 dev eth0")
        assert COMMAND in host.init("-raw-exec", "-bind", host.address)
        assert host.api().get("/v1/network/status")["Nodes"][0]["Backend"]
        ca = str(next(host.config_dir.glob("nomad*-ca.pem")))
        client = Client(
            Settings(address=f"https://{host.address}:4646", ca_cert=ca, token=host.admin_token())
        )
        for stream in (sys.stdin, sys.stdout):
            monkeypatch.setattr(stream, "isatty", lambda: True)

        def offer(reply, *, may_prompt=True):
            monkeypatch.setattr("builtins.input", lambda _: reply)
            offer_closed_ports(client, [host.address], may_prompt=may_prompt)
            settings = client.get("/v1/cluster/settings")["Settings"]
            return COMMAND in capsys.readouterr().out, settings.get("network.dynamic_ports_allow")

        assert offer("") == offer("y", may_prompt=False) == (True, None)
        assert offer("y") == offer("") == (False, "none")
        host.cli("cluster", "unset", "network")
        host.ip("address delete 11.0.0.1/32 dev eth0")
        assert offer("y") == (False, None)
