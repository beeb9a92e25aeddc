"""Hosts that have no Python get ours: by download, from the laptop, or from the Debian package."""

import contextlib
import platform
import re
import shutil

import pytest
from jepsen_style.lab.lab import on_each, running_lab

from nomadpy.provisioning.host.layers import PYTHON, SITE
from nomadpy.provisioning.software.offline import build_debian_package
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.default_site import default_site, suite_of
from tests.support.drill.laptop import Laptop, offline_runtime, package_index
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OURS = "/opt/nomadpy/current/bin/python"
TLS_REQUEST = "import sys, urllib.request; urllib.request.urlopen(sys.argv[1])"


def remove_python(host):
    host.run("apt-get purge -qy '?and(?installed,?name(python3))' && ! ls /usr/bin/python*")


def has_policies(host):
    return host.attempt(f"{OURS} -c 'import cel'").returncode == 0


def test_hosts_without_python_go_through_the_readme(tmp_path):
    def rent(laptop):
        hosts = [laptop.rent_server(f"h{n}", "fresh", suite=suite_of(n)) for n in (1, 2, 3)]
        on_each(hosts, remove_python)
        return contextlib.nullcontext(hosts)

    with default_site(tmp_path, rent=rent) as site:
        site.deploy()
        first, second, _ = site.hosts
        for host in site.hosts:
            assert host.attempt("command -v python3").returncode
            program = host.run(f"readlink /proc/{host.main_pid('nomadpy')}/exe")
            assert re.fullmatch(rf"/opt/nomadpy/runtimes/python-\S+/bin/python{PYTHON}\n", program)
            assert has_policies(host)
        assert f"Python {PYTHON}" in first.run("nomadpy doctor")

        # Only the host's own list of CAs has the registry's.
        request = f"{OURS} -c '{TLS_REQUEST}' https://{site.registry.host}/v2/"
        first.run(request)
        first.run("rm /usr/local/share/ca-certificates/lab.crt && update-ca-certificates --fresh")
        assert "CERTIFICATE_VERIFY_FAILED" in first.attempt(request).stdout
        zone = f"{OURS} -c 'import zoneinfo; zoneinfo.ZoneInfo(\"Asia/Tokyo\")'"
        first.run(f"{zone} && rm -r /usr/share/zoneinfo && {zone}")

        with site.step("cluster repair", outage=True):
            second.run("rm /opt/nomadpy/runtimes/python-*/bin/python*; systemctl stop nomadpy")
            advice = site.nomadpy(f"cluster add root@{second.address}", fails=True)
            site.nomadpy(re.search(r"run: nomadpy (cluster repair \S+)", advice)[1])
        assert has_policies(second)


def test_offline_hosts_get_a_runtime_from_the_laptop_or_from_the_debian_package(tmp_path):
    package_index(suite_of(1)), package_index(suite_of(3))
    archives = offline_runtime()
    with running_lab(tmp_path) as lab:
        laptop = Laptop(lab, "project")
        hosts = [laptop.rent_server(f"h{n}", "fresh", suite=suite_of(n)) for n in (1, 2, 3)]
        server, client, packaged = hosts
        on_each([server, packaged], remove_python)
        on_each(hosts, lambda host: host.run("umount /srv/pypi"))
        init = f"nomadpy cluster init -ssh root@{server.address}"
        assert "nomadpy cluster download" in laptop.type_in(init, fails=True)
        shutil.copytree(archives, laptop.project / "wheels")
        laptop.type_in(f"{init} -wheels wheels")
        laptop.type_in("nomadpy network enable -allow-unencrypted")
        laptop.type_in(f"nomadpy cluster add -wheels wheels root@{client.address}")
        assert (has_policies(server), has_policies(client)) == (True, False)

        package = build_debian_package(platform.machine(), archives, tmp_path)
        shutil.copy(package, packaged.home / "nomadpy.deb")
        packaged.run("apt-get install -y ./nomadpy.deb")
        token = re.search(r"nomadpy1_\S+", laptop.type_in("nomadpy cluster token create"))[0]
        packaged.run(f"nomadpy cluster join -install-packages {token}")
        wait(lambda: laptop.type_in("nomadpy node status").count(" ready") == 3, "three nodes")

        # A plugin is installed next to nomadpy, and is not lost when the package is installed again.
        plugin = packaged.path("/opt/nomadpy/versions").glob(f"*/{SITE}")
        shutil.copytree(
            ROOT / "docs/plugins/task_driver/src", site := next(plugin), dirs_exist_ok=True
        )
        (info := site / "nomadpy_countdown-1.0.dist-info").mkdir()
        (info / "METADATA").write_text("Name: nomadpy-countdown\nVersion: 1.0\n")
        (info / "entry_points.txt").write_text(
            "[nomadpy.drivers]\ncountdown = nomadpy_countdown:CountdownDriver\n"
        )
        assert "nomadpy-countdown" in packaged.run(f"{OURS} -m pip list")
        assert "systemctl restart" in packaged.run("apt-get install -y --reinstall ./nomadpy.deb")
        packaged.run("systemctl restart nomadpy")
        node = re.search(
            rf"(?m)^(\w{{8}}) .* {packaged.name} ", laptop.type_in("nomadpy node status")
        )[1]
        wait(lambda: "countdown" in laptop.type_in(f"nomadpy node status {node}"), "the plugin")

        assert "Kept /opt/nomadpy" in packaged.run("apt-get remove -y nomadpy")
        for host in (client, packaged):
            laptop.type_in(f"nomadpy cluster remove -yes root@{host.address}")
            assert not host.path("/opt/nomadpy").exists()
