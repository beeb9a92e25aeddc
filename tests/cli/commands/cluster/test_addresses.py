"""The addresses and ranges that setup gives a host, with real interfaces in a network namespace."""

import subprocess
from types import SimpleNamespace

import pytest

from nomadpy.agent.fingerprint.network import fingerprint
from nomadpy.config import interfaces
from nomadpy.daemon.setup.client_settings import fingerprint_config, overlay_settings
from nomadpy.faults.network_isolation import own_network
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.provisioning.local.init_steps import initial_ranges
from nomadpy.provisioning.local.machine import Machine, configuration, first_start_text
from nomadpy.provisioning.local.plan import Plan

PUBLIC, ANCHOR, PRIVATE, NAT = "100.64.0.2", "10.19.0.5", "10.114.0.2", "100.64.9.9"


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join([*commands, ""]), text=True, check=True)


@pytest.fixture
def droplet(tmp_path, monkeypatch):
    # Under xdist, this may not be the process's main thread.
    monkeypatch.setattr(
        interfaces.default_interface, "__defaults__", ("/proc/thread-self/net/route",)
    )
    with own_network():
        ip(
            *(f"link add {name} up type bridge" for name in ("eth0", "eth1")),
            f"address add {PUBLIC}/24 dev eth0",
            f"address add {ANCHOR}/16 dev eth0",
            f"address add {PRIVATE}/20 dev eth1",
            "route add default dev eth0",
        )
        yield Machine(tmp_path, tmp_path / "data", server=True, client=True)


def used(plan):
    """Return the addresses of RPC, the tunnels and task ports."""
    part = fingerprint(fingerprint_config(plan.config, plan.addresses.http))
    tunnel = overlay_settings(plan.config, plan.addresses.http).address
    return [
        plan.addresses.network.advertise("rpc").removesuffix(":4647"),
        tunnel or part.attributes["unique.network.ip-address"],
        part.node_networks[0].addresses[0].address,
    ]


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ({}, [PUBLIC] * 3),
        ({"advertise": PRIVATE, "public_address": PUBLIC}, [PRIVATE] * 3),
        ({"bind": PRIVATE}, [PRIVATE] * 3),
        ({"advertise": ANCHOR}, [ANCHOR] * 3),
        ({"advertise": NAT}, [NAT, NAT, PUBLIC]),
    ],
)
def test_a_new_host_has_one_cluster_address_that_a_rerun_keeps(droplet, flags, expected):
    Plan(droplet._replace(**flags)).write()
    rerun = Plan(droplet)
    assert not rerun.is_edited
    assert used(rerun) == expected


@pytest.mark.needs_root
def test_an_existing_host_keeps_its_addresses_until_it_is_moved(droplet):
    droplet.config_file.write_text(configuration(droplet))
    assert used(Plan(droplet)) == [ANCHOR, PUBLIC, PUBLIC]
    assert used(Plan(droplet._replace(advertise=PRIVATE), moves=True)) == [PRIVATE] * 3


@pytest.mark.needs_root
def test_the_operators_own_settings_win(droplet):
    (droplet.config_dir / "a.hcl").write_text(
        f'bind_addr = "{ANCHOR}"\nclient {{ network_interface = "eth0" }}'
    )
    assert used(Plan(droplet))[0] == ANCHOR
    assert used(Plan(droplet._replace(advertise=PRIVATE))) == [PRIVATE, PUBLIC, PUBLIC]


@pytest.mark.needs_root
def test_tasks_do_not_fall_back_to_the_public_interface(droplet):
    plan = Plan(droplet._replace(advertise=PRIVATE))
    ip("address flush dev eth1")
    with pytest.raises(OSError, match=PRIVATE):
        used(plan)


@pytest.mark.needs_root
def test_ranges_are_free_on_the_host_unless_a_backup_or_the_operator_has_chosen(droplet):
    def chosen(backup=None):
        droplet.first_start.write_text(first_start_text(initial_ranges(Plan(droplet), backup)))
        return Plan(droplet).config.server.cluster_network.cidr

    assert chosen() == "10.64.0.0/12"
    ip("route add 10.0.0.0/8 dev eth1")
    assert chosen() == "198.18.0.0/16"
    assert (
        chosen(SimpleNamespace(network=ClusterNetwork(cidr="10.8.0.0/16", modify_index=5)))
        == "10.8.0.0/16"
    )
    droplet.first_start.unlink()
    (droplet.config_dir / "a.hcl").write_text(
        'server {\ncluster_network { cidr = "10.9.0.0/16" }\n}'
    )
    assert chosen() == "10.9.0.0/16"
