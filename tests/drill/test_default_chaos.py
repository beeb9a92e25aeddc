"""`nomadpy chaos` on the README's application and cluster, from the laptop and without options."""

import os
import re
import shutil
import subprocess
import time

import pytest

from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.default_site import default_site
from tests.support.drill.production_client import HOST_NAME

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

IMAGES = """
set -e
docker import python.tar python:3.13-slim
printf 'FROM redis:local\\nENTRYPOINT ["sh", "-c", "exec $0 $@ --protected-mode no"]' | docker build -qt redis:7 -
"""


def pack_python(archive):
    """Pack the host's Python, which stands in for the official image."""
    python = os.path.realpath("/usr/bin/python3")
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", python], text=True))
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
