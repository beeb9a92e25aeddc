"""Bad neighbors of PostgreSQL and a site, on a guest with 1 GB of memory. `./run test-host -k small_host` runs these in order."""

import contextlib
import http.client
import os
import shutil
import ssl
import subprocess
import tempfile
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest
import yaml

from nomadpy.agent.protection.share import LOW_MB
from nomadpy.demo.client import ApiError
from tests.host.guest import TIMEOUT_S, Guest, NotYetError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_load import Stream
from tests.support.drill.production_image import import_base_image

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
DISK_MB_PER_S = 20
"""Slow enough for an emulated CPU to saturate."""
REQUEST_LIMIT_S = 5 if os.environ.get("NOMADPY_HOST_ACCEL") == "kvm" else 30
WEBHOOK = '#!/bin/sh\nhead -c "$CONTENT_LENGTH" >> /root/notices; echo\n'
INGRESS_KIB = "ps -C haproxy -o rss="
IDLE = f"""
import contextlib, resource, socket, subprocess, time
resource.setrlimit(resource.RLIMIT_NOFILE, (9000, 9000))
held = []
for _ in range(8000):
    with contextlib.suppress(OSError):
        held.append(socket.create_connection(("10.0.2.15", 443)))
time.sleep(5)
print(len(held), subprocess.getoutput("{INGRESS_KIB}"))
"""


class Target(NamedTuple):
    name: str


@pytest.fixture(scope="module")
def guest():
    cache = Path(os.environ["NOMADPY_HOST_CACHE"])
    subprocess.run(
        ["unshare", "-m", ROOT / "tests/host/image.sh", cache, ROOT, "small"], check=True
    )
    vm = Guest(cache, "small", memory_mb=1024, write_mb_per_s=DISK_MB_PER_S)
    try:
        vm.power_on()
        deploy(vm)
        fill_database(vm)
        add_webhook(vm)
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

        shutil.copytree(ROOT / "tests/drill/images", Path(directory, "images"))
        import_base_image(SimpleNamespace(home=Path(directory), run=run))
    guest.run("cd images/postgres; echo 1 > version; docker build -qt postgres:local .")
    guest.run("mkdir -p /etc/nomadpy /srv/backups; cat > /etc/nomadpy/own.hcl", CONFIG)
    guest.run("nomadpy cluster init")
    guest.log_in()
    compose = {"name": "shop", "services": SITE | NEIGHBORS, "volumes": {"data": None}}
    guest.run(f"mkdir shop; cd shop; cat > compose.yaml; {CLI} up -detach", yaml.safe_dump(compose))
    guest.until(lambda: sql(guest, "SELECT 1"), "PostgreSQL responds", 3 * TIMEOUT_S)


def fill_database(guest):
    """Fill the shared buffers, so that the database is the largest task and beyond its reservation."""
    sql(
        guest,
        "CREATE TABLE t (v text); INSERT INTO t SELECT repeat('x', 1900) FROM generate_series(1, 70000)",
    )


def add_webhook(guest):
    guest.run("install -D /dev/stdin /srv/hook/cgi-bin/notify", WEBHOOK)
    guest.run("systemd-run busybox httpd -f -p 127.0.0.1:9099 -h /srv/hook")
    guest.run(f"{CLI} alerts channel add ops http://127.0.0.1:9099/cgi-bin/notify")


def until_notified(guest, text):
    guest.until(lambda: text in guest.run("cat notices"), f"a notification contains {text!r}")


def container(service):
    return f"$(docker ps --no-trunc -qf 'name=^{service}-.{{36}}$')"


def inside(guest, service, script, flags=""):
    return guest.run(f'docker exec {flags} {container(service)} sh -c "$(cat)"', script)


def sql(guest, statement):
    return inside(guest, "db", f'psql -h /tmp -Atc "{statement}"')


def hold(guest, service, start_mb, kib_per_s=0):
    """Take memory, and then more at a constant rate."""
    step = f'system("sleep 2"); now = systime(); take({kib_per_s} * (now - last))'
    more = f"for (last = systime(); ; last = now) {{ {step} }}"
    # Each string takes 64 KiB and one more page.
    take = "function take(kib) { for (; kib > 0; kib -= 68) held[n++] = block n }"
    block = 'block = "x"; while (length(block) < 65536) block = block block'
    script = f"awk '{take} BEGIN {{ {block}; take({start_mb * 1024}); {more} }}'"
    inside(guest, service, script, "-d")


def available_mb(guest):
    return int(guest.run("grep MemAvailable /proc/meminfo").split()[1]) >> 10


def spare_mb(guest):
    """Return the unused part of the tasks' share."""
    sizes = guest.run("grep -hE '^(anon|shmem) ' /sys/fs/cgroup/nomad.slice/docker-*/memory.stat")
    (node,) = guest.api("nodes?resources=true")
    total_mb, reserved_mb = (
        node[key]["Memory"]["MemoryMB"] for key in ("NodeResources", "ReservedResources")
    )
    return total_mb - reserved_mb - (sum(map(int, sizes.split()[1::2])) >> 20)


def slice_limits_mb(guest):
    sizes = guest.run("cd /sys/fs/cgroup; cat nomad.slice/memory.max system.slice/memory.low")
    return [int(size) >> 20 for size in sizes.split()]


def alerts(guest, kind="out-of-memory"):
    return {a["Subject"]: a["Cause"] for a in guest.api("alerts") if a["Kind"] == kind}


def request(guest, target):
    try:
        if target == "api":
            return guest.api("status/leader")
        if target == "write":
            return guest.api("var/probe", {"Items": {"time": str(time.time())}})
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

    for service in NEIGHBORS:
        guest.until(partial(guest.run, f"echo {container(service)}"), f"{service} runs")
    targets = [Target(name) for name in ("site", "api", "write")]
    stream, before = (
        Stream(lambda target, _: request(guest, target.name), lambda: targets, 0.5),
        identity(),
    )
    try:
        stream.wait_until_steady()
        del stream.requests[:-2]
        yield
        stream.flush()
        print(guest.run("free -m; cat /sys/fs/cgroup/nomad.slice/memory.events.local"))
    finally:
        stream.stop()
        guest.attempt("kill $(ps -C awk,dd -o pid=)")
    slowest_s = max(sent.ended - sent.started for sent in stream.requests)
    print(f"{len(stream.requests)} requests, the slowest in {slowest_s:.1f}s; {alerts(guest)}")
    assert not [sent.error for sent in stream.requests if sent.error]
    assert slowest_s < REQUEST_LIMIT_S
    assert identity() == before
    assert alerts(guest).keys() <= {f"job/shop-{name}" for name in NEIGHBORS}


def test_the_platforms_share_is_enough_and_survives_a_reload(guest):
    assert "448.0 MiB is reserved" in guest.run(f"{CLI} node status -self")
    guest.run("systemctl daemon-reload")
    assert slice_limits_mb(guest) == [608, 359]
    assert "[never]" in guest.run("cat /sys/kernel/mm/transparent_hugepage/enabled")
    promised_mb, actual_mb = spare_mb(guest), available_mb(guest)
    print(f"Tasks may use another {promised_mb} MiB, and {actual_mb} MiB is available")
    assert promised_mb + LOW_MB <= actual_mb


def test_a_changed_share_reaches_the_running_slices(guest):
    for platform_mb, limits_mb in ((300, [727, 240]), (448, [608, 359])):
        script = f"from nomadpy.daemon import systemd; systemd._write_limits(systemd.Share(967, {platform_mb}))"
        guest.run("/opt/nomadpy/current/bin/python -", script)
        assert slice_limits_mb(guest) == limits_mb


def test_lasting_pressure_raises_an_alert_before_anything_is_killed(guest):
    hold(guest, "a", spare_mb(guest) - 50)
    assert guest.until(lambda: alerts(guest, "memory-pressure"), "the alert").keys() == {
        "job/shop-a"
    }
    assert not alerts(guest)


def test_three_slow_leaks(guest):
    before, leaking = alerts(guest).keys(), guest.run(f"echo {container('b')}")
    start_mb = (spare_mb(guest) - 200) // 3
    for service in "bca":
        hold(guest, service, start_mb, 700 if service == "b" else 330)
    until_notified(guest, "memory pressure: job/shop-b")
    assert guest.run(f"echo {container('b')}") == leaking, "the warning came after the kill"
    assert guest.until(lambda: alerts(guest).keys() - before, "the alert") == {"job/shop-b"}
    cause = alerts(guest)["job/shop-b"]
    assert "its host ran short of memory" in cause
    assert "shop-b (+" in cause


def test_a_fast_leak(guest):
    before = alerts(guest).keys()
    hold(guest, "a", 2000)
    assert guest.until(lambda: alerts(guest).keys() - before, "the alert") == {"job/shop-a"}


def test_a_process_leak(guest):
    inside(guest, "c", "for n in $(seq 9000); do sleep 999 & done", "-d")
    assert guest.until(lambda: alerts(guest, "process-limit"), "the alert").keys() == {"job/shop-c"}
    # The next command has to log in again.
    guest.disconnect()
    cgroup = f"/sys/fs/cgroup/nomad.slice/docker-{container('c')}.scope"
    peak, limit = map(int, guest.run(f"cd {cgroup}; cat pids.peak pids.max").split())
    assert peak >= limit
    guest.run(f"docker kill {container('c')}")


def test_idle_connections(guest):
    def ingress_kib():
        return sum(map(int, guest.run(INGRESS_KIB).split()))

    before_kib = ingress_kib()
    opened, *sizes = map(int, guest.run("python3 -", IDLE).split())
    assert opened > 4000
    assert before_kib + 10 * 1024 < sum(sizes) < 100 * 1024
    guest.until(lambda: ingress_kib() < (before_kib + sum(sizes)) / 2, "HAProxy returns the memory")
    print(f"HAProxy used {before_kib}, {sum(sizes)} and then {ingress_kib()} KiB")


@pytest.mark.parametrize("flags", ["conv=fsync", "oflag=direct"])
def test_a_writer_that_saturates_the_disk(guest, flags):
    def busy_s():
        return int(guest.run("cat /sys/block/vda/stat").split()[9]) / 1000

    before_s = busy_s()
    write = f"dd if=/dev/zero of=/big$n bs=4M count=75 {flags}"
    script = f"for n in 1 2 3 4; do {write} & done; wait; stat -c %s /big?; rm /big?"
    assert inside(guest, "a", script).split() == [str(300 << 20)] * 4
    assert busy_s() - before_s > 0.8 * 1200 / DISK_MB_PER_S


def test_an_alert_names_a_lasting_writer(guest):
    assert guest.run("sysctl -n vm.dirty_ratio") == "5"
    inside(
        guest,
        "a",
        "for n in 1 2 3 4; do while dd if=/dev/zero of=/big$n bs=4M count=75 oflag=direct; do :; done & done; wait",
        "-d",
    )
    assert guest.until(lambda: alerts(guest, "disk-saturated"), "the alert").keys() == {
        "job/shop-a"
    }


def test_a_backup_on_a_nearly_full_host(guest):
    inside(guest, "db", "head -c 200000000 /dev/urandom > /var/lib/postgresql/changed")
    hold(guest, "a", available_mb(guest) - 200)
    guest.until(lambda: available_mb(guest) < 220, "the host is nearly full")
    before = alerts(guest)
    print(guest.run(f"free -m; {CLI} volume backup create shop-data"))
    assert guest.run("pgrep -cx awk") == "1"
    assert alerts(guest).items() <= before.items()
