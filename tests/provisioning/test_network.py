"""What setup concludes from measurements, including real ones on models of providers' networks."""

import contextlib
import os
import subprocess
from collections import defaultdict
from unittest import mock

import pytest
from jepsen_style.lab.lan import private_lan
from jepsen_style.lab.providers import PROVIDERS, running_site
from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.config.load import load_text
from nomadpy.faults.network_isolation import CURRENT_NETWORK, own_network
from nomadpy.models.network.overlay import ClusterNetwork, free_ranges, settings_problem
from nomadpy.provisioning.network.facts import (
    RPC,
    TASKS,
    VXLAN,
    WIREGUARD,
    Address,
    Path,
    Peer,
    Survey,
    choose_ip_version,
    needed_ports,
)
from nomadpy.provisioning.network.layout import Layout
from nomadpy.provisioning.network.measure import measure, survey
from nomadpy.provisioning.network.problems import find_problems
from nomadpy.provisioning.remote import network_check
from nomadpy.provisioning.remote.setup import SetupOptions
from nomadpy.provisioning.ssh import Session

NETWORK = ClusterNetwork(enabled=True, allow_unencrypted=True, cidr="10.64.0.0/12", modify_index=1)


def problems(layout):
    return [(problem.check, problem.status) for problem in find_problems(layout)]


class Machines(contextlib.ExitStack):
    """`ssh` runs its command in the namespace of the host, which has its own lock file."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.sessions = directory, {}
        (directory / "ssh").write_text(f"""#!/bin/bash
            [ "$1" != -G ] || exit 0
            host={directory}/${{@: -2:1}}
            exec nsenter --net=$host sh -c "${{@: -1}}" < <(sed -u "s#/run/nomadpy-setup#$host#")""")
        (directory / "ssh").chmod(0o755)

    def rent(self, cloud, *, is_server=True):
        with own_network():
            namespace = (
                f"/proc/{os.getpid()}/fd/{self.enter_context(open(CURRENT_NETWORK)).fileno()}"  # noqa: SIM115
            )
        public = cloud.connect(
            lambda port, name: cloud.run(
                f"ip link add {port} type veth peer name {name} netns {namespace}"
            ),
            lambda script: subprocess.run(
                ["nsenter", f"--net={namespace}", "sh", "-c", script], check=True
            ),
        )
        (self.directory / public).symlink_to(namespace)
        peer = Peer(name=public, is_server=is_server, is_client=True)
        self.sessions[peer] = self.enter_context(contextlib.closing(Session(public, (), print)))
        survey(peer, self.sessions[peer], str(self.directory), str(self.directory))
        peer.survey = replace(peer.survey, has_wireguard=True, free_mb={})
        return peer

    def layout(self):
        return Layout(list(self.sessions), measure(list(self.sessions), self.sessions), NETWORK)


@pytest.fixture
def machines(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with private_lan(), Machines(tmp_path) as machines:
        yield machines


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.long
class TestProbes:
    @pytest.mark.parametrize(
        ("name", "network", "mtu"),
        [
            ("digitalocean", "100.64.1", 1500),
            ("hetzner", "10.0.0", 1450),
            ("aws", "172.31.16", 9000),
            ("google", "10.164.0", 1460),
        ],
    )
    def test_one_providers_hosts_need_no_settings(self, machines, name, network, mtu):
        with running_site(PROVIDERS[name]) as cloud:
            first, _ = machines.rent(cloud), machines.rent(cloud)
            layout = machines.layout()
        assert list(layout.addresses.values()) == [f"{network}.2", f"{network}.3"]
        assert (first.public, layout.path_mtu(first), layout.settings(first)) == (
            "100.64.1.2",
            mtu,
            "",
        )
        assert find_problems(layout) == []

    def test_a_new_cluster_without_wireguard_uses_the_private_network(self, machines):
        with running_site(PROVIDERS["digitalocean"]) as cloud:
            peers = [machines.rent(cloud), machines.rent(cloud)]
            paths = measure(peers, machines.sessions)
        peers[0].survey = replace(peers[0].survey, has_wireguard=False)
        layout = Layout(peers, paths, ClusterNetwork(enabled=True))
        assert list(layout.addresses.values()) == ["10.114.0.2", "10.114.0.3"]

    def test_a_restore_warns_about_vxlan_but_stops_for_rpc(self, machines, monkeypatch):
        with running_site(PROVIDERS["digitalocean"]) as cloud:
            peers = [machines.rent(cloud), machines.rent(cloud)]
            paths = measure(peers, machines.sessions)
        check = network_check.NetworkCheck(SetupOptions(), progress := mock.Mock(), NETWORK)
        monkeypatch.setattr(check, "_without_login", peers)
        monkeypatch.setattr(network_check, "_measured", lambda *_: paths)
        peers[0].survey = replace(peers[0].survey, has_wireguard=False)

        def block(port):
            for path in paths.values():
                path.open.discard(port)
                path.blocked.add(port)
            check.run()

        check.run()
        assert "WireGuard" not in str(progress.warn.call_args_list)
        block(VXLAN)
        assert VXLAN.text() in str(progress.warn.call_args_list)
        with pytest.raises(CliError, match="Nothing was installed"):
            block(RPC)

    def test_sites_with_the_same_private_address_use_nat_and_find_a_black_hole(self, machines):
        provider = PROVIDERS["aws"]._replace(open_ports="1-65535")
        with running_site(provider, 1) as east, running_site(provider, 2) as west:
            first, _ = machines.rent(east), machines.rent(west)
            west.run("nft 'add rule site firewall ip length > 1410 drop'")
            layout = machines.layout()
        assert list(layout.addresses.values()) == ["100.64.1.2", "100.64.2.2"]
        config = load_text(layout.settings(first), flags={"client": True, "data_dir": "/data"})
        assert config.client.cluster_network.mtu == 1320
        assert problems(layout) == []
        first.survey = replace(first.survey, has_wireguard=False)
        assert problems(layout) == [("wireguard", "fail")]

    def test_a_host_without_raw_sockets_leaves_no_listener_on_the_others(self, machines):
        with running_site(PROVIDERS["digitalocean"]) as cloud:
            first, ssh = machines.rent(cloud), machines.directory / "ssh"
            ssh.write_text(
                ssh.read_text().replace(" sh -c", " setpriv --bounding-set -net_raw sh -c")
            )
            machines.rent(cloud)
            with pytest.raises(CliError, match="not permitted"):
                machines.layout()
            survey(first, machines.sessions[first], str(machines.directory), "/")
        assert first.survey.busy_ports == []

    def test_a_client_that_nothing_reaches_opens_the_tunnel_itself(self, machines):
        with (
            running_site(PROVIDERS["digitalocean"], 1) as cloud,
            running_site(PROVIDERS["google"], 2) as home,
        ):
            server, client = machines.rent(cloud), machines.rent(home, is_server=False)
            layout = machines.layout()
        assert "behind_nat" in layout.settings(client)
        assert "behind_nat" not in layout.settings(server)
        (problem,) = find_problems(layout)
        assert problem.status == "warn"
        assert "UDP" not in problem.message


def host(number, *, facts=(), **fields):
    addresses = [Address(f"100.64.0.{number}", "eth0"), Address(f"10.0.0.{number}", "eth1")]
    report = Survey(addresses=addresses, uplink="eth0", time_s=1, **dict(facts))
    return Peer(
        **{"name": f"h{number}", "is_server": True, "is_client": True, "survey": report} | fields
    )


def laid_out(peers, is_blocked=lambda address, port: False):
    paths = defaultdict(Path)
    for sender in peers:
        for receiver in set(peers) - {sender}:
            for address in receiver.candidates * (sender.is_changing or receiver.is_changing):
                ports = set(needed_ports(sender, receiver))
                blocked = {port for port in ports if is_blocked(address, port)}
                source = address[:-1] + sender.name[-1] if ports - blocked else ""
                paths[sender, receiver, address] = Path(ports - blocked, blocked, source=source)
    return Layout(peers, paths, NETWORK)


@pytest.mark.parametrize(
    ("fields", "closed", "moves"),
    [
        ({"is_idle": True}, None, False),
        ({"is_idle": True}, TASKS, True),
        ({"is_idle": True, "facts": {"has_wireguard": False}}, None, True),
        ({"is_idle": True, "facts": {"is_pinned": True}}, TASKS, False),
        ({}, TASKS, False),
        ({}, RPC, True),
        ({"may_move": False}, RPC, False),
    ],
)
def test_a_first_host_keeps_an_address_that_works(fields, closed, moves):
    first = host(1, **{"current": "100.64.0.1", "may_move": True} | fields)
    layout = laid_out([host(2), first], lambda ip, port: ip.startswith("100.") and port == closed)
    assert layout.addresses[first] == ("10.0.0.1" if moves else "100.64.0.1")


def test_a_new_host_follows_the_cluster_onto_its_private_network():
    assert set(laid_out([host(2), host(1, current="10.0.0.1")]).addresses.values()) == {
        "10.0.0.1",
        "10.0.0.2",
    }


def test_an_unreachable_server_fails_with_the_command_that_moves_it():
    layout = laid_out(
        [host(2, is_server=False), host(1, current="100.64.0.1")], lambda ip, _: ip == "100.64.0.1"
    )
    (problem,) = find_problems(layout)
    assert problem.status == "fail"
    assert problem.fix.endswith("nomadpy cluster address -advertise 10.0.0.1 h1")


def test_a_host_that_nothing_reaches_keeps_its_default_address():
    new = host(2, facts={"has_wireguard": False})
    assert (
        laid_out([new, host(1, current="100.64.0.1")], lambda *_: True).addresses[new]
        == new.primary
    )


def test_a_client_needs_only_one_server():
    peers = [host(3, is_server=False), host(1, current="10.0.0.1"), host(2, current="10.0.0.2")]
    assert problems(laid_out(peers, lambda ip, _: ip == "10.0.0.1")) == [("network", "warn")]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"facts": {"busy_ports": [(80, "nginx")]}}, ("ports", "warn")),
        ({"facts": {"busy_ports": [(4647, "nomad")]}}, ("ports", "fail")),
        ({"facts": {"free_mb": {"/opt/nomadpy": 100}}}, ("disk", "fail")),
        ({"facts": {"free_mb": {"/opt/nomadpy": 9000, "/var": 100}}}, ("disk", "warn")),
        ({"facts": {"routes": ["10.0.0.0/8"]}}, ("ranges", "warn")),
        ({"clock_offset_s": 60}, ("clock", "warn")),
        ({"clock_offset_s": -600}, ("clock", "fail")),
    ],
)
def test_a_hosts_own_problems_are_found(fields, expected):
    assert problems(laid_out([host(2, **fields), host(1, current="10.0.0.1")])) == [expected]


def test_task_ports_are_never_opened_to_everyone():
    peers = [host(2, facts={"has_ufw": True}), host(1, current="10.0.0.1")]
    assert "20000" not in str(laid_out(peers, lambda *_: True).firewall_commands(peers[0]))
    assert laid_out(peers, lambda _, port: port in (TASKS, WIREGUARD)).firewall_commands(
        peers[0]
    ) == [
        "ufw allow proto tcp from 10.0.0.1 to any port 20000:32000",
        "ufw allow 4650/udp",
        "ufw allow proto udp from 10.0.0.1 to any port 20000:32000",
    ]


def test_firewalld_is_offered_the_blocked_ports_now_and_permanently():
    peers = [host(2, facts={"zones": {"eth1": "internal"}}), host(1, current="10.0.0.1")]
    assert laid_out(peers).firewall_commands(peers[0]) == []
    layout = laid_out(peers, lambda _, port: port in (TASKS, WIREGUARD))
    now, permanent = layout.firewall_commands(peers[0])
    rule = "--add-rich-rule='rule family=ipv4 source address=10.0.0.1 port port=20000-32000 protocol={} accept'"
    flags = f"{rule.format('tcp')} --add-port=4650/udp {rule.format('udp')}"
    assert (now, permanent) == (f"firewall-cmd --zone=internal {flags}", f"{now} --permanent")


def test_the_first_ranges_avoid_the_providers_defaults_and_the_rest_are_valid():
    defaults = [
        "10.128.0.0/9",
        "172.31.0.0/16",
        "10.0.0.0/16",
        "10.19.0.0/16",
        "10.114.0.0/20",
        "0.0.0.0/1",
    ]
    assert free_ranges(defaults) == free_ranges([])
    assert free_ranges(["10.0.0.0/8"])
    taken = []
    while pair := free_ranges(taken):
        assert not settings_problem(ClusterNetwork(cidr=pair[0], service_cidr=pair[1]))
        taken += pair


def with_addresses(number, *versions, **fields):
    by_version = {4: f"10.0.0.{number}", 6: f"fd00::{number}"}
    addresses = [Address(by_version[version], "eth0") for version in versions]
    survey = Survey(addresses=addresses, uplink="eth0", time_s=1, has_ufw=True)
    return host(number, survey=survey, **fields)


def laid_out_by_version(peers, is_blocked=lambda address, port: False):
    for peer in peers:
        peer.ip_version = choose_ip_version(peers)
    return laid_out(peers, is_blocked)


@pytest.mark.parametrize(
    ("second", "expected"), [((4, 6), {"10.0.0.1", "10.0.0.2"}), ((6,), {"fd00::1", "fd00::2"})]
)
def test_a_new_cluster_uses_ipv6_only_if_a_host_has_nothing_else(second, expected):
    layout = laid_out_by_version([with_addresses(1, 4, 6), with_addresses(2, *second)])
    assert set(layout.addresses.values()) == expected
    assert not problems(layout)


def test_hosts_without_a_common_ip_version_fail_and_get_no_firewall_rule():
    peers = [with_addresses(1, 4), with_addresses(2, 6)]
    layout = laid_out_by_version(peers, lambda *_: True)
    assert problems(layout) == [("network", "fail")] * 2
    assert not [command for peer in peers for command in layout.firewall_commands(peer)]


def test_a_host_without_ipv4_is_told_how_to_move_the_cluster_to_ipv6():
    peers = [with_addresses(2, 6, is_server=False), with_addresses(1, 4, 6, current="10.0.0.1")]
    (problem,) = find_problems(laid_out_by_version(peers))
    assert problem.status == "fail"
    assert problem.fix.endswith("nomadpy cluster address -advertise fd00::1 h1")
