"""The rules that setup keeps in ufw as members are tested, removed and replaced. The steps depend on each other."""

import pytest

from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RESET = (
    "ufw --force reset && for port in 22 80 443; do ufw allow $port/tcp; done && ufw --force enable"
)


def rules_for(address, hosts):
    return {host.name for host in hosts if address in host.run("ufw status").split()}


def test_a_blocked_tunnel_is_reported_and_one_command_opens_it(default):
    blocked, *others = default.hosts
    with default.step("A firewall blocks the tunnel", outage=True):
        for other in others:
            blocked.run(f"ufw delete allow proto udp from {other.address} to any port 4651")
        for command in ("network enable", "network status"):
            printed = default.nomadpy(command)
            assert "h2 cannot reach h1" in printed or "h3 cannot reach h1" in printed
            assert "cluster add -open-firewall" in printed
        default.nomadpy(f"cluster add -open-firewall root@{blocked.address}")
        assert "cannot reach" not in default.nomadpy("network enable")


def test_a_member_gets_its_rules_back_after_its_firewall_was_reset(default):
    host = default.hosts[1]
    before = set(host.run("ufw show added").splitlines())
    with default.step("A firewall is enabled on a member", outage=True):
        host.run(RESET)
        add = f"cluster add -open-firewall -server -client root@{host.address}"
        assert "Added the rules" in default.nomadpy(add)
        assert set(host.run("ufw show added").splitlines()) == before
        assert "Added the rules" not in default.nomadpy(add)


def test_the_rules_for_a_removed_host_are_removed_and_the_operators_own_stay(default):
    client = default.laptop.rent_server("h4")
    default.nomadpy(f"cluster add root@{client.address}")
    assert rules_for(client.address, default.hosts) == {"h1", "h2", "h3"}
    default.hosts[0].run(f"ufw allow proto tcp from {client.address} to any port 9100")
    default.nomadpy("cluster remove -yes h4")
    assert rules_for(client.address, default.hosts) == {"h1"}
    assert "20000" not in default.hosts[0].run(f"ufw status | grep -F '{client.address}'")


def test_the_rules_for_a_dead_host_are_removed_when_it_is_replaced(default):
    default.is_reusable = False
    with_data = {*default.hosts_of("db"), *default.hosts_of("web")}
    dead = next(host for host in reversed(default.hosts) if host not in with_data)
    dead.power_off()

    def is_down():
        return (dead.name, "down") in {(n["Name"], n["Status"]) for n in default.get("/v1/nodes")}

    wait(is_down, f"{dead.name} to be down")
    new = default.laptop.rent_server("h5")
    default.nomadpy(f"cluster replace -yes {dead.name} root@{new.address}")
    survivors = default.running_hosts()
    assert not rules_for(dead.address, survivors)
    assert rules_for(new.address, survivors) == {host.name for host in survivors}
