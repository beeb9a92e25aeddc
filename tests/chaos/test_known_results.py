"""`chaos` reaches the known verdicts on real programs. NOMADPY_CHAOS_RUNS repeats each run."""

import contextlib
import os
import re
import threading
from pathlib import Path

import pytest

from tests.chaos.conftest import HOST_PYTHON
from tests.support.compose_site import App
from tests.support.docker_daemon import IMAGE
from tests.support.faults import store_app
from tests.support.partners import debian_program
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RUNS = range(int(os.environ.get("NOMADPY_CHAOS_RUNS", "1")))
LEDGER = ("-write=POST /$CHAOS_ID", "-verify=GET /all", "-verify-timeout=10s")
LOST = "acknowledged writes were lost"
STORED = "acknowledged writes are stored once"
LINK_REDIS = "busybox ln -sf /usr/bin/redis-check-rdb /redis-server"
SENTINEL = """
sentinel resolve-hostnames yes
sentinel monitor main redis-1 6379 2
sentinel down-after-milliseconds main 2000
sentinel failover-timeout main 4000
"""


def service(script, *volumes, **fields):
    return {
        "image": IMAGE,
        "command": ["sh", "-c", script],
        "init": True,
        "mem_limit": "192m",
        "volumes": [*HOST_PYTHON, *volumes],
        "deploy": {"restart_policy": {"delay": "1s"}},
        **fields,
    }


def front_end(app, store, **fields):
    app.write("app.py", Path(store_app.__file__).read_text())
    fields["x-nomadpy-expose"] = f"{app.name}.example:8000"
    return service(f"exec /usr/bin/python3 -uS /app.py {store}", "./app.py:/app.py:ro", **fields)


@contextlib.contextmanager
def deployed(app):
    try:
        app.cli("up")
        yield
    finally:
        app.cli("down")


@contextlib.contextmanager
def injected(app, kind, job, caller=""):
    spec = {"Fault": kind, "Job": job, "Caller": caller, "Duration": 120 * 10**9}
    fault = app.site.api.put("/v1/faults", spec)
    try:
        yield
    finally:
        app.cli("operator", "fault", "stop", fault["ID"])


@contextlib.contextmanager
def payment_api(port):
    with store_app.Server(("10.88.0.1", port), store_app.Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def reaches(app, name, address, index=0):
    script = f"/usr/bin/timeout 3 busybox wget -O- http://{address}/ 2>&1; true"
    return bool(re.search("404|written to", app.sh(name, script, index)))


def test_a_call_to_a_payment_api_has_no_timeout(site, tmp_path):
    app = App(site, tmp_path / "pay")
    web = front_end(app, "none", extra_hosts=["pay.example:10.88.0.1"])
    app.define({"web": web, "other": service("exec sleep 3600")})
    with payment_api(9443), payment_api(9444), deployed(app):
        with injected(app, "cut", "10.88.0.1:9443", "pay-web"):
            assert not reaches(app, "web", "10.88.0.1:9443")
            assert reaches(app, "web", "10.88.0.1:9444")
            assert reaches(app, "other", "10.88.0.1:9443")
        flags = ("-yes", "-rate=3", "-timeout=30s", "-require=max < 8s")
        flags += ("-schedule=cut=web/pay.example:9443@2s+11s",)
        assert "no timeout" not in app.cli("chaos", *flags, "-probe=/pay-with-timeout")
        for _ in RUNS:
            assert "so it seems to have no timeout" in app.cli(
                "chaos", *flags, "-probe=/pay", status=1
            )


def test_replicas_reach_only_their_own_group_and_a_seed_can_be_replayed(site, tmp_path):
    app = App(site, tmp_path / "ring")
    peer = service("exec httpd -f -p 80", expose=[80])
    peer["deploy"]["replicas"] = 3
    app.define({"peer": peer, "web": front_end(app, "none")})
    with deployed(app):
        allocs = [site.api.get(f"/v1/allocation/{alloc}") for alloc in app.allocations("peer")]
        addresses = [alloc["NetworkStatus"]["Address"] for alloc in allocs]
        with injected(app, "split", "ring-peer#0/ring-peer#1+ring-peer#2"):
            assert not reaches(app, "peer", addresses[1], index=0)
            assert not reaches(app, "peer", addresses[0], index=2)
            assert reaches(app, "peer", addresses[1], index=2)
            assert reaches(app, "web", addresses[0])
        assert reaches(app, "peer", addresses[1], index=0)
        assert reaches(app, "web", "peer")
        with injected(app, "split", "ring-web/ring-peer#0+ring-peer#1+ring-peer#2"):
            assert not reaches(app, "web", "peer")

        kinds = ("-fault=split", "-fault=freeze", "-fault=slow")
        drawn = app.cli("chaos", "-yes", "-seed=1", "-time-limit=25s", *kinds)
        replayed = app.cli(
            "chaos", "-dry-run", "-schedule", re.search("-schedule '(.*)'", drawn)[1]
        )
        steps = re.findall(r"  at \d+s: .*", drawn)
        assert len(steps) == drawn.count(" begins") > 2
        assert steps == re.findall(r"  at \d+s: .*", replayed)


@pytest.mark.parametrize("run", RUNS)
def test_sentinel_loses_writes_in_a_partition(site, tmp_path, run):
    app = App(site, tmp_path / f"sentinel{run}")

    def member(flags, **fields):
        script = (
            f"{LINK_REDIS}; echo '{SENTINEL}' > /sentinel.conf; /redis-server --protected-mode no {flags} & "
            "until /redis-server /sentinel.conf --sentinel; do sleep 1; done"
        )
        return service(script, expose=[6379, 26379], deploy={"endpoint_mode": "dnsrr"}, **fields)

    def is_settled(name):
        state = app.sh(
            name, "/usr/bin/redis-cli -p 26379 info sentinel; /usr/bin/redis-cli role; true"
        )
        return "slaves=2,sentinels=3" in state and "connected" in state

    replicas = dict.fromkeys(("redis-2", "redis-3"), member("--replicaof redis-1 6379"))
    app.define({"redis-1": member(""), **replicas, "web": front_end(app, "sentinel")})
    with deployed(app):
        wait(lambda: all(map(is_settled, replicas)), "the Sentinels", every_s=2)
        schedule = "-schedule=split=web+redis-1/redis-2+redis-3@2s+20s"
        assert LOST in app.cli("chaos", "-yes", "-rate=3", *LEDGER, schedule, status=1)


def test_etcd_loses_no_write_in_a_partition(site, tmp_path):
    app = App(site, tmp_path / "etcd")
    names = ("etcd-1", "etcd-2", "etcd-3")
    peers = ",".join(f"{name}=http://{name}:2380" for name in names)
    members = {
        name: service(
            f"exec /etcd --name {name} --initial-cluster {peers} --listen-peer-urls http://0.0.0.0:2380 "
            f"--initial-advertise-peer-urls http://{name}:2380 --listen-client-urls http://0.0.0.0:2379 "
            f"--advertise-client-urls http://{name}:2379",
            f"{debian_program('etcd-server', 'etcd')}:/etcd:ro",
            expose=[2379, 2380],
        )
        for name in names
    }
    app.define({**members, "web": front_end(app, "etcd")})
    with deployed(app):
        wait(lambda: reaches(app, "web", "127.0.0.1:8000/all"), "a quorum", every_s=2)
        schedule = "-schedule=split=web+etcd-1/etcd-2+etcd-3@2s+10s"
        for _ in RUNS:
            printed = app.cli("chaos", "-yes", "-rate=3", "-settle=5s", *LEDGER, schedule)
            assert STORED in printed
            assert "status 503" in printed


def on_volume(site, directory, store, script, mounts=("data:/data",), **fields):
    app = App(site, directory)
    db = service(script, *mounts, **fields)
    web = front_end(app, store, depends_on={"db": {"condition": "service_healthy"}})
    app.define({"db": db, "web": web}, volumes={"data": {}})
    return app


def health_check(command):
    return {"test": command, "interval": "2s", "retries": 90}


def redis_on_volume(site, directory, fsync):
    script = f"{LINK_REDIS}; exec /redis-server --protected-mode no --dir /data --appendonly yes --appendfsync {fsync}"
    check = health_check("/usr/bin/redis-cli ping")
    return on_volume(site, directory, "redis", script, expose=[6379], healthcheck=check)


def check_power_cut(app, verdict):
    flags = ("-yes", "-preview", "-rate=2", "-settle=1s", "-schedule=power-cut=db@4s")
    printed = app.cli("chaos", *flags, *LEDGER, status=1 if verdict == LOST else 0)
    assert "1 volume cut off" in printed
    assert verdict in printed


@pytest.mark.parametrize(("fsync", "verdict"), [("no", LOST), ("always", STORED)])
def test_redis_survives_a_power_cut_only_if_it_syncs(site, tmp_path, fsync, verdict):
    check_power_cut(redis_on_volume(site, tmp_path / "redis", fsync), verdict)


def test_a_node_rejects_a_power_cut_outside_a_preview_where_a_kill_loses_nothing(site, tmp_path):
    app = redis_on_volume(site, tmp_path / "live", "no")
    with deployed(app):
        assert "is not in a preview" in app.cli("operator", "fault", "power-cut=live-db", status=1)
        assert STORED in app.cli(
            "chaos", "-yes", "-rate=5", "-settle=1s", "-schedule=kill=db@4s", *LEDGER
        )


@pytest.mark.parametrize(("flags", "verdict"), [("-c synchronous_commit=off", LOST), ("", STORED)])
def test_postgres_survives_a_power_cut_only_with_synchronous_commit(site, tmp_path, flags, verdict):
    """A busy machine may send no write within the default wal_writer_delay of 200ms, so both cases raise it."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    setup = (
        f"{programs}/initdb -N -U postgres /data/pg && echo host all all all trust >> /data/pg/pg_hba.conf && "
        f"echo 'CREATE TABLE ids (id bigint)' | {programs}/postgres --single -D /data/pg postgres && /usr/bin/sync -f /data"
    )
    script = (
        f"[ -d /data/pg ] || ({setup}); rm -f /data/pg/postmaster.pid; "
        f"exec {programs}/postgres -D /data/pg -h 0.0.0.0 -k '' -c shared_buffers=16MB -c wal_writer_delay=10s {flags}"
    )
    check = health_check(f"{programs}/pg_isready -h 127.0.0.1")
    mounts = ["data:/data", "./passwd:/etc/passwd:ro"]
    app = on_volume(
        site,
        tmp_path / "pg",
        "postgres",
        script,
        mounts,
        user="70",
        expose=[5432],
        healthcheck=check,
    )
    app.write("passwd", "postgres:x:70:70::/data:/bin/sh\n")
    for _ in RUNS:
        check_power_cut(app, verdict)
