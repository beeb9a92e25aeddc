"""`nomadpy chaos` on the README's application and cluster, from the laptop: without options, and with faults that span hosts."""

import contextlib
import os
import re
import shutil
import subprocess
import time

import pytest
from jepsen_style.fixtures.libraries import shared_libraries
from jepsen_style.lab.lan import GATEWAY

from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.default_site import default_site
from tests.support.drill.production_client import HOST_NAME
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

IMAGES = """
set -e
docker import python.tar python:3.15-slim
printf 'FROM redis:local\\nENTRYPOINT ["sh", "-c", "exec $0 $@ --protected-mode no"]' | docker build -qt redis:7 -
"""


def pack_python(archive):
    """Pack the host's Python, which stands in for the official image."""
    python = os.path.realpath("/usr/bin/python3")
    libraries = shared_libraries(python)
    paths = ["/usr/bin/python3", python.replace("/bin/", "/lib/"), "/etc/passwd", *libraries]
    subprocess.run(["tar", "-chf", archive, "--exclude=config-*", *paths], check=True)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        shutil.copytree(ROOT / "docs/examples/shop", site.project, dirs_exist_ok=True)
        compose = site.project / "compose.yaml"
        compose.write_text(compose.read_text().replace("shop.example.org", HOST_NAME))
        pack_python(site.laptop.host.home / "python.tar")
        site.laptop.host.run(IMAGES)
        site.create_cluster()
        site.laptop.type_in(site.up_command)
        yield site


def assert_nothing_is_left(site):
    assert site.get("/v1/faults") == []
    assert {job["Health"]["State"] for job in site.get("/v1/jobs")} == {"healthy"}
    for host in site.hosts:
        assert "faults.injector" not in host.run("ps -eo args")


def test_ctrl_c_undoes_the_active_faults(shop):
    printed = shop.laptop.type_in(
        "set -m; nomadpy chaos -yes -schedule 'cut=redis@1s+5m, freeze=web#0@2s+5m' & "
        "until grep -q 'freeze.* begins' ../output; do kill -0 $! || exit; sleep 0.5; done; "
        "kill -INT $!; wait $!; [ $? = 3 ]"
    )
    assert "Interrupted." in printed
    assert_nothing_is_left(shop)


@pytest.mark.parametrize("attempt", ["first", "second"])
def test_the_default_run_passes_within_five_minutes(shop, attempt, tmp_path):
    started = time.monotonic()
    printed = shop.laptop.type_in("echo y | nomadpy chaos -report ../report.html")
    seconds = time.monotonic() - started
    report = shutil.copy(shop.laptop.host.home / "report.html", tmp_path)
    print(f"The {attempt} run took {seconds:.0f}s. Its report is {report}")
    results = re.findall(r"^(\w+=\S+) +(\w+|no effect|not tested) +\d+ of", printed, re.MULTILINE)
    assert len(results) == 18
    assert [row for row in results if row[1] != "passed"] == [("dns=redis", "no effect")]
    assert seconds < 300
    assert not [alert for alert in shop.get("/v1/alerts") if "job/" in alert["Subject"]]
    assert_nothing_is_left(shop)


def web_containers(site):
    listing = "docker ps -qf 'name=^web-[0-9a-f-]{36}$'"
    return [(host, container) for host in site.hosts for container in host.run(listing).split()]


def connections(site, name, port):
    """Return whether each replica of web can connect to an address."""
    script = f"import socket; socket.create_connection(('{name}', {port}), 2)"
    return [
        host.attempt(f'docker exec {container} python3 -c "{script}"').returncode == 0
        for host, container in web_containers(site)
    ]


@contextlib.contextmanager
def injected(site, fault):
    site.nomadpy(f"operator fault -for 5m '{fault}'")
    try:
        yield
    finally:
        for active in site.get("/v1/faults"):
            site.nomadpy(f"operator fault stop {active['ID']}")


def test_a_split_separates_replicas_on_different_hosts(shop):
    assert len({host.name for host, _ in web_containers(shop)}) == 2
    with injected(shop, "split=shop-web#0/shop-web#1+shop-redis"):
        wait(lambda: sorted(connections(shop, "redis", 6379)) == [False, True], "the split")
    wait(lambda: all(connections(shop, "redis", 6379)), "the end of the split")
    assert_nothing_is_left(shop)


def test_a_cut_from_an_outside_dependency_affects_only_the_caller(shop):
    assert connections(shop, GATEWAY, 5000) == [True, True]
    with injected(shop, f"cut=shop-web/{GATEWAY}:5000"):
        wait(lambda: not any(connections(shop, GATEWAY, 5000)), "the cut")
        assert all(connections(shop, "redis", 6379))
        for host in shop.hosts:
            host.run(f"timeout 5 bash -c ': </dev/tcp/{GATEWAY}/5000'")
    wait(lambda: all(connections(shop, GATEWAY, 5000)), "the end of the cut")
    assert_nothing_is_left(shop)


@pytest.mark.parametrize(
    ("fault", "fails", "text"),
    [
        ("split=web/redis", False, "recovered from every fault"),
        # The lab's hosts have no loop devices. tests/chaos/test_known_results.py cuts the power.
        ("power-cut=redis", True, "losetup"),
    ],
    ids=["split", "unsupported"],
)
def test_a_preview_leaves_production_alone(shop, fault, fails, text):
    def production():
        (host,) = shop.hosts_of("redis")
        (container,) = host.run("docker ps -qf 'name=^redis-[0-9a-f-]{36}$'").split()
        return container, host.run(f"docker exec {container} redis-cli get visits")

    before = production()
    assert text in shop.nomadpy(f"chaos -yes -preview -fault {fault}", fails=fails)
    wait(lambda: len(shop.hosts_of("redis")) == 1, "the preview's removal")
    assert production() == before
    assert_nothing_is_left(shop)
