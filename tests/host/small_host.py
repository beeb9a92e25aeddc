"""Bad neighbors of PostgreSQL and a site, on a guest with 1 GB of memory. `./run test-host -k small_host` runs these in order."""

import contextlib
import http.client
import os
import ssl
import subprocess
import tempfile
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from nomadpy.demo.client import ApiError
from tests.host.guest import Guest, NotYetError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_load import Stream
from tests.support.drill.production_image import build_stock_images

CLI = ". /etc/nomadpy/admin.env; nomadpy"
BOX = {"image": "ledger-base:local", "init": True}
SITE = {
    "web": BOX
    | {
        "command": "httpd -f -p 80 -h /etc",
        "deploy": {"replicas": 2},
        "x-nomadpy-expose": "site.example:80",
    },
    "db": {
        "image": "postgres:local",
        "environment": {"POSTGRES_PASSWORD": "pw", "PGPASSWORD": "pw"},
        "volumes": ["data:/var/lib/postgresql"],
    },
}
NEIGHBORS = {
    name: BOX | {"command": "sleep 9999", "restart": "always", "network_mode": "none"}
    for name in "abc"
}
CONFIG = 'client {\n options { "fingerprint.denylist" = "env_aws" }\n volume_backups {\n repository = "/srv/backups"\n password_file = "/etc/machine-id"\n }\n}\n'
IDLE = """
import contextlib, resource, socket, time
resource.setrlimit(resource.RLIMIT_NOFILE, (9000, 9000))
held = []
for _ in range(8000):
    with contextlib.suppress(OSError):
        held.append(socket.create_connection(("10.0.2.15", 443)))
time.sleep(5)
print(len(held))
"""


@pytest.fixture(scope="module")
def guest():
    cache = Path(os.environ["NOMADPY_HOST_CACHE"])
    subprocess.run(
        ["unshare", "-m", ROOT / "tests/host/image.sh", cache, ROOT, "small"], check=True
    )
    vm = Guest(cache, "small", memory_mb=1024)
    try:
        vm.power_on()
        deploy(vm)
        yield vm
    finally:
        try:
            (cache / "small.log").write_text(vm.attempt("journalctl -o short-precise").stdout)
        finally:
            vm.cut_power()


def deploy(guest):
    with tempfile.TemporaryDirectory() as directory:

        def run(script):
            guest.upload(directory)
            guest.run(script)

        build_stock_images(SimpleNamespace(home=Path(directory), run=run))
    guest.run("cd images/postgres; echo 1 > version; docker build -qt postgres:local .")
    guest.run("mkdir -p /etc/nomadpy /srv/backups; cat > /etc/nomadpy/own.hcl", CONFIG)
    guest.run("nomadpy cluster init")
    guest.log_in()
    compose = {"name": "shop", "services": SITE | NEIGHBORS, "volumes": {"data": None}}
    guest.run(f"mkdir shop; cd shop; cat > compose.yaml; {CLI} up -detach", yaml.safe_dump(compose))
    guest.until(lambda: sql(guest, "SELECT 1"), "PostgreSQL responds")
    # This fills the shared buffers, so that the database is the largest task and beyond its reservation.
    sql(
        guest,
        "CREATE TABLE t (v text); INSERT INTO t SELECT repeat('x', 1900) FROM generate_series(1, 70000)",
    )


def container(service):
    return f"$(docker ps --no-trunc -qf 'name=^{service}-.{{36}}$')"


def inside(guest, service, script, flags=""):
    return guest.run(f'docker exec {flags} {container(service)} sh -c "$(cat)"', script)


def sql(guest, statement):
    return inside(guest, "db", f'psql -h /tmp -Atc "{statement}"')


def hold(guest, service, start_mb, kib_per_step=0, pause_s=1):
    """Take memory, and then more after each pause."""
    more = f'for (;;) {{ take({kib_per_step}); system("sleep {pause_s}") }}'
    take = "function take(kib) { for (; kib > 0; kib -= 64) held[n++] = block n }"
    block = 'block = "x"; while (length(block) < 65536) block = block block'
    script = f"awk '{take} BEGIN {{ {block}; take({start_mb * 1024}); {more} }}'"
    guest.until(lambda: inside(guest, service, script, "-d") == "", f"{service} runs")


def available_mb(guest):
    return int(guest.run("grep MemAvailable /proc/meminfo").split()[1]) >> 10


def alerts(guest, kind="out-of-memory"):
    return {a["Subject"]: a["Cause"] for a in guest.api("alerts") if a["Kind"] == kind}


def request(guest, target):
    try:
        if target == "api":
            return guest.api("status/leader")
        tls = ssl._create_unverified_context()
        with contextlib.closing(
            http.client.HTTPConnection("127.0.0.1", guest.web_port, timeout=30)
        ) as web:
            web.connect()
            web.sock = tls.wrap_socket(web.sock, server_hostname="site.example")
            web.request("GET", "/group", headers={"Host": "site.example"})
            if (status := web.getresponse().status) != 200:
                raise ApiError(str(status))
    except NotYetError as error:
        raise ApiError(str(error)) from error
    return None


@pytest.fixture(autouse=True)
def _the_site_the_api_and_the_database_keep_working(guest):
    def identity():
        """PostgreSQL restarts its checkpointer if any of its processes is killed."""
        return sql(
            guest, "SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
        )

    targets = [SimpleNamespace(name=name) for name in ("site", "api")]
    stream, before = (
        Stream(lambda target, _: request(guest, target.name), lambda: targets, 0.5),
        identity(),
    )
    try:
        stream.wait_until_steady()
        del stream.requests[:-2]
        yield
        print(guest.run("free -m; cat /sys/fs/cgroup/nomad.slice/memory.events.local"))
    finally:
        stream.stop()
        for service in NEIGHBORS:
            with contextlib.suppress(NotYetError):
                inside(guest, service, "killall awk dd")
    slowest_s = max(sent.ended - sent.started for sent in stream.requests)
    print(f"{len(stream.requests)} requests, the slowest in {slowest_s:.1f}s; {alerts(guest)}")
    assert not [sent.error for sent in stream.requests if sent.error]
    assert identity() == before
    assert alerts(guest).keys() <= {f"job/shop-{name}" for name in NEIGHBORS}


def test_the_platforms_share_survives_a_reload(guest):
    assert "400 MiB is reserved" in guest.run(f"{CLI} node status -self")
    guest.run("systemctl daemon-reload")
    assert 600 < int(guest.run("cat /sys/fs/cgroup/nomad.slice/memory.max")) >> 20 < 700
    assert int(guest.run("cat /sys/fs/cgroup/system.slice/memory.low")) >> 20 == 320


def test_lasting_pressure_raises_an_alert_before_anything_is_killed(guest):
    hold(guest, "a", available_mb(guest) - 85)
    assert guest.until(lambda: alerts(guest, "memory-pressure"), "the alert").keys() == {
        "job/shop-a"
    }
    assert not alerts(guest)


def test_a_fast_leak(guest):
    hold(guest, "a", 2000)
    assert guest.until(lambda: alerts(guest), "the alert").keys() == {"job/shop-a"}


def test_three_slow_leaks(guest):
    start_mb = (available_mb(guest) - 120) // 3
    for service in "bca":
        hold(guest, service, start_mb, 700 if service == "b" else 330)
    cause = guest.until(lambda: alerts(guest).get("job/shop-b"), "the alert")
    assert "its host ran short of memory" in cause
    assert "shop-b (+" in cause


def test_a_process_leak(guest):
    script = "for n in $(seq 9000); do sleep 60 & done"
    guest.until(lambda: inside(guest, "c", script, "-d") == "", "the leak starts")
    events = f"/sys/fs/cgroup/nomad.slice/docker-{container('c')}.scope/pids.events"
    guest.until(lambda: guest.run(f"cat {events}") != "max 0", "it meets its own limit")
    guest.run(f"docker kill {container('c')}")


def test_idle_connections(guest):
    assert int(guest.run("python3 -", IDLE)) > 4000
    assert sum(map(int, guest.run("ps -C haproxy -o rss=").split())) < 100 * 1024


def test_a_writer_that_saturates_the_disk(guest):
    guest.until(lambda: inside(guest, "a", "echo up"), "it runs")
    inside(
        guest,
        "a",
        "for n in 1 2; do dd if=/dev/zero of=/big bs=1M count=600 conv=fsync; rm /big; done",
    )


def test_a_backup_on_a_nearly_full_host(guest):
    hold(guest, "a", available_mb(guest) - 200)
    time.sleep(30)
    before = alerts(guest)
    print(guest.run(f"free -m; {CLI} volume backup create shop-data"))
    assert guest.run("pgrep -cx awk") == "1"
    assert alerts(guest).items() <= before.items()
