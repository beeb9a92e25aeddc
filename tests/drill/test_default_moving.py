"""An application moves from Docker Compose into a default cluster, and out again. Its steps depend on each other."""

import contextlib
import re
import shutil
import urllib.request

import pytest

from tests.support.drill.default_site import default_site
from tests.support.drill.drill_load import Stream
from tests.support.drill.production_checks import ledger_errors
from tests.support.drill.production_client import Client
from tests.support.drill.production_image import build_stock_images
from tests.support.partners import partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

FIRST_COMPOSE_NUMBER = 1_000_000
FINGERPRINT = """
cd /; paths="$(docker volume inspect -f '{{.Mountpoint}}' notes_data) $HOME/notes/uploads"
find $paths -printf '%p %y %m %U %G %n %s %T@ %C@ %l\\n' | sort; find $paths -type f | sort | xargs sha256sum
"""


class Move:
    """The site, the server that ran the application first, and every write that was acknowledged."""

    def __init__(self, site):
        self.site, self.server = site, site.hosts[1]
        self.compose_ledger, self.original = [], ""

    def acknowledged(self):
        return [*self.compose_ledger, *(self.site.client.ledger if self.site.client else ())]

    def write_under_compose(self, host, number):
        ledger_request(host, FIRST_COMPOSE_NUMBER + number, "POST")
        self.compose_ledger.append(FIRST_COMPOSE_NUMBER + number)


def ledger_request(host, query, method="GET"):
    request = urllib.request.Request(
        f"http://{host.address}:8080/cgi-bin/ledger?{query}", method=method
    )
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=15) as response:
        return response.read().decode()


def install_compose(host):
    shutil.copy(partner("docker-compose", from_path=False), host.home / "docker-compose")
    host.run("install -D docker-compose /usr/local/lib/docker/cli-plugins/docker-compose")


def wait_for_compose(host):
    wait(lambda: ledger_request(host, "ping") == "", "the application", 180, ignoring=OSError)


def check_compose_has(host, acknowledged):
    wait_for_compose(host)
    for listing in ("all", "uploads"):
        stored = list(map(int, ledger_request(host, listing).split()))
        assert not ledger_errors(acknowledged, stored)
    print(f"Docker Compose on {host.name} has all {len(acknowledged)} acknowledged writes")


def printed_steps(output):
    return [line.strip() for line in output.rpartition("project's directory:\n")[2].splitlines()]


@pytest.fixture(scope="module")
def move(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals")) as site:
        move, file = Move(site), site.project / "compose.yaml"
        # Under Docker Compose, the application needs a port and a restart. Its uploads are in a directory.
        text = file.read_text().replace("- uploads:", "- ./uploads:").replace("  uploads:\n", "")
        settings = '  web:\n    ports: ["8080:8080"]\n    restart: unless-stopped\n'
        file.write_text(text.replace("  web:\n", settings))
        for host in (move.server, site.laptop.host):
            install_compose(host)
        build_stock_images(move.server)
        shutil.copytree(site.project, move.server.home / "notes")
        # As on most servers, it also holds a port that the ingress needs.
        move.server.write("notes/compose.override.yaml", 'services: {web: {ports: ["443:8080"]}}')
        print(move.server.run("cd notes && docker compose --progress quiet up -d"))
        wait_for_compose(move.server)
        yield move


def test_the_application_moves_in_with_every_row_and_leaves_the_original(move):
    site, server = move.site, move.server
    with contextlib.ExitStack() as stack:
        writer = Stream(move.write_under_compose, lambda: [server], 0.5)
        stack.callback(writer.stop)
        site.create_cluster()
        advice = " ".join(site.nomadpy("up -dry-run -build").split())
        assert re.search(r"has data on h2: \S*/notes/uploads, .*notes_data", advice)
        assert "hold ports on h2: notes-web-1 (443, 8080)" in advice
        stop, up = re.search(r"run `([^`]+)` there, then `([^`]+)`", advice).groups()
        assert f"Run `{stop}` on h2" in site.laptop.type_in(up, fails=True)
        assert not site.get("/v1/volumes?type=host")
        assert not [sent.error for sent in writer.requests if sent.error]
        server.run(stop)
    move.original = server.run(FINGERPRINT)
    assert len(move.compose_ledger) > 50
    assert "PG_VERSION" in move.original

    site.laptop.type_in(up)
    site.client = Client(site.running_hosts, site.tls)
    site.wait_until_working()
    acknowledged = move.acknowledged()
    for listing in ("all", "uploads"):
        assert not ledger_errors(acknowledged, site.client.stored(listing))
    print(f"The cluster has all {len(move.compose_ledger)} writes from Docker Compose")
    assert server.run(FINGERPRINT) == move.original
    with site.step("The same command again"):
        assert "Nothing is left to copy" in site.laptop.type_in(up)


def test_compose_starts_from_an_export_that_was_taken_under_load(move):
    site, laptop = move.site, move.site.laptop
    with site.step("Uploads move to another host", outage=True):
        site.nomadpy("volume move notes-dir-uploads")
    assert site.hosts_of("web") != site.hosts_of("db")
    with site.step("Export"):
        acknowledged = move.acknowledged()
        output = site.nomadpy("stack export ../live")
    assert len(move.acknowledged()) > len(acknowledged)
    assert "databases first" in output
    for step in printed_steps(output):
        laptop.type_in(step)
    check_compose_has(laptop.host, acknowledged)
    rows, uploads = (set(ledger_request(laptop.host, name).split()) for name in ("all", "uploads"))
    assert rows <= uploads
    laptop.type_in("docker compose down && rm compose.override.yaml")


def test_compose_starts_from_an_export_after_down_next_to_the_original(move):
    site, server = move.site, move.server
    site.nomadpy("down")
    site.client.stop()
    output = site.nomadpy("stack export ../final")
    assert "may be missing" not in output
    shutil.copytree(site.laptop.host.home / "final", server.home / "final")
    server.run("rm notes/compose.override.yaml")
    for step in printed_steps(output):
        print(server.run(f"cd notes && {step}"))
    check_compose_has(server, move.acknowledged())
    assert server.run(FINGERPRINT) == move.original


def test_doctor_passes_after_the_first_host_is_removed(move):
    site = move.site
    client = site.laptop.rent_server("h4")
    site.nomadpy(f"cluster add root@{client.address}")
    site.nomadpy("cluster remove -yes h1")
    for host in (*site.hosts[1:], client):
        print(output := host.run("nomadpy doctor"))
        assert site.hosts[0].address not in output
    assert site.hosts[0].address not in site.nomadpy("doctor")
