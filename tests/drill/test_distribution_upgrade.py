"""Hosts go from Debian 12 to 13, which replaces Python 3.11 with 3.13."""

import contextlib
import re
import shutil

import pytest
from jepsen_style.lab import disks
from jepsen_style.lab.lab import on_each

from tests.drill.test_default_upgrade import previous_cli
from tests.drill.test_random_power_cuts import Cutter, identity
from tests.support.drill.default_site import default_site
from tests.support.drill.drill_releases import PREVIOUS
from tests.support.drill.laptop import package_index
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OLD, NEW = "bookworm", "trixie"
FRAGILE_RELEASE = "f042360d"
"""The last release whose agent cannot rebuild its own environment after Python changes."""
FRAGILE_VERSION = f"0.2.0+g{FRAGILE_RELEASE}"
APT = (
    "DEBIAN_FRONTEND=noninteractive apt-get -qy "
    "-o Dpkg::Options::=--force-confold -o Dpkg::Options::=--force-unsafe-io"
)


@pytest.fixture
def site(tmp_path):
    mounts = {
        "/srv/apt-new": disks.upgrade_repository(OLD, NEW),
        "/srv/pypi-new": package_index(NEW),
    }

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


def offer_new_wheels(host):
    """Until then, the host cannot get the wheels for Python 3.13, as if it could not reach PyPI."""
    host.run("sed -i 's,/srv/pypi$,& /srv/pypi-new,' /etc/pip.conf && sync -f /")


def python_of(host):
    return host.run(f"basename $(readlink /proc/{host.main_pid('nomadpy')}/exe)").strip()


def suggested_repair(output):
    assert "Traceback" not in output
    return re.search(r"run: nomadpy (cluster repair \S+)", output)[1]


def test_each_host_is_upgraded_under_load_and_no_write_is_lost(site):
    site.deploy()
    before, (first, second, third) = identity(site), site.hosts
    with site.step("Debian 13", outage=True):
        offer_new_wheels(first)
        upgrade(first)
        first.reboot()
    with site.step("Debian 13, without the old Python", outage=True):
        offer_new_wheels(second)
        upgrade(second)
        remove_old_python(second)
        second.reboot()
    with site.step("Debian 13, without PyPI", outage=True):
        upgrade(third)
        third.reboot()
    assert python_of(third) == "python3.11"
    assert "nomadpy cluster repair" in third.journal()
    with site.step("cluster repair", outage=True):
        remove_old_python(third)
        repair = suggested_repair(site.nomadpy("cluster reboot -dry-run", fails=True))
        assert "pass -wheels" in site.nomadpy(repair, fails=True)
        shutil.copytree(package_index(NEW), site.laptop.host.home / "wheels")
        site.nomadpy(f"{repair} -wheels ../wheels")
    with site.step("Update on Debian 13"):
        site.change_code()
        site.nomadpy("up")
    assert identity(site) == before
    for host in site.hosts:
        assert host.run("cat /etc/debian_version").startswith("13.")
        assert python_of(host) == "python3.13"


def test_hosts_of_a_release_that_cannot_rebuild_itself_are_repaired(site):
    first, second, third = site.hosts
    release(FRAGILE_RELEASE, site.laptop.host.home / "previous")
    with previous_cli(site, FRAGILE_VERSION):
        site.nomadpy(f"cluster init -ssh root@{first.address}")
        site.nomadpy(f"cluster add root@{second.address}")
    before = identity(site)
    on_each(site.hosts, offer_new_wheels)

    def replace_python(host):
        upgrade(host, "install python3 python3-pip-whl")
        return host.attempt("systemctl restart nomadpy").returncode

    assert replace_python(second)
    assert "No module named 'nomadpy'" in second.attempt("nomadpy version").stdout
    (repair,) = {
        suggested_repair(site.nomadpy(f"cluster {verb} root@{second.address}", fails=True))
        for verb in ("upgrade", "add", "remove -dry-run")
    }
    cutter = Cutter(site, second)
    cutter.cut("the repair", f"nomadpy {repair}", cutter.printed("Rebuilding"), 8)

    # Without its only server, the cluster has no API.
    assert replace_python(first)
    assert suggested_repair(site.nomadpy("cluster upgrade", fails=True))
    site.nomadpy(f"{repair} root@{first.address}")
    pid = second.main_pid("nomadpy")
    site.nomadpy(repair)
    assert second.main_pid("nomadpy") == pid
    assert FRAGILE_VERSION in second.run("nomadpy version")
    wait(lambda: {node["Status"] for node in site.get("/v1/nodes")} == {"ready"}, "both nodes")
    assert "can start only from" in site.nomadpy("cluster upgrade", fails=True)
    shutil.rmtree(site.laptop.host.home / "previous")
    release(PREVIOUS, site.laptop.host.home / "previous")
    with previous_cli(site):
        site.nomadpy("cluster upgrade")
        site.nomadpy("cluster finalize")
    site.nomadpy("cluster upgrade")
    assert identity(site) == before

    # A current agent needs no command, even as an unprivileged server in a sandbox.
    site.nomadpy(f"cluster add -server root@{third.address}")
    assert not replace_python(third)
    assert python_of(third) == "python3.13"
