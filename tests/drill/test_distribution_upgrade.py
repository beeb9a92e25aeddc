"""Hosts go from Debian 12 to 13, which replaces their own Python."""

import contextlib

import pytest
from jepsen_style.lab import disks

from nomadpy.provisioning.host.layers import PYTHON
from tests.drill.test_random_power_cuts import identity
from tests.support.drill.default_site import default_site

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OLD, NEW = "bookworm", "trixie"
APT = (
    "DEBIAN_FRONTEND=noninteractive apt-get -qy "
    "-o Dpkg::Options::=--force-confold -o Dpkg::Options::=--force-unsafe-io"
)


@pytest.fixture
def site(tmp_path):
    mounts = {"/srv/apt-new": disks.upgrade_repository(OLD, NEW)}

    def rent(laptop):
        return contextlib.nullcontext(
            [
                laptop.rent_server(f"h{n}", "provisioned", suite=OLD, read_only=mounts)
                for n in (1, 2, 3)
            ]
        )

    with default_site(tmp_path, rent=rent) as site:
        yield site


def upgrade(host, arguments="full-upgrade"):
    host.write("/etc/apt/sources.list", "deb [trusted=yes] file:/srv/apt-new ./")
    host.run(f"apt-get update && {APT} {arguments} && sync -f /")


def remove_old_python(host):
    host.run(f"{APT} purge libpython3.11-minimal && test ! -e /usr/bin/python3.11 && sync -f /")


def python_of(host):
    return host.run(f"basename $(readlink /proc/{host.main_pid('nomadpy')}/exe)").strip()


def test_each_host_is_upgraded_under_load_and_no_write_is_lost(site):
    site.deploy()
    before = identity(site)
    for host in site.hosts:
        with site.step(f"Debian 13 on {host.name}", outage=True):
            host.run("umount /srv/pypi")
            upgrade(host)
            remove_old_python(host)
            host.reboot()
    with site.step("Update on Debian 13"):
        site.change_code()
        site.nomadpy("up")
    assert identity(site) == before
    for host in site.hosts:
        assert host.run("cat /etc/debian_version").startswith("13.")
        assert python_of(host) == f"python{PYTHON}"
