"""What long-lived clients, alert channels and the WAL archive experience when a database's primary changes.

`-k recovery_time -s` prints how long the clients waited. Its limits assume an idle machine.
"""

import contextlib
import itertools
import json
import os
import shlex
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.lan import GATEWAY

from tests.support.drill.postgres_site import Team
from tests.support.s3_servers import _minio, s3_server
from tests.support.upgrade.joined_cluster import release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

CLIENTS = ("pooled", "listening")
MEMBER = "$(docker ps -q --filter 'name=^postgres-[0-9a-f-]{36}$')"


@pytest.fixture(scope="module")
def team(_site):
    # Downloads must precede the private network.
    base_image_archive(), _minio()
    site = _site.build_empty()
    with s3_server("minio", GATEWAY, tls=True) as s3:
        s3.client.create_bucket(Bucket="backups")
        team = Team(site, s3.environment | {"NOMADPY_BACKUP_PASSPHRASE": "correct horse"})
        team.s3 = s3
        team.run("postgres create -backup s3://backups/postgres db")
        team.sql("CREATE TABLE ticks (); CREATE TABLE visits (path text)")
        team.run("postgres attach db held-clients visits-web")
        shutil.copytree(Path(__file__).with_name("clients"), site.console.home / "clients")
        team.run("up -f ../clients/compose.yaml")
        yield team


@pytest.fixture
def primary(team):
    """The host of a healthy database's primary, which is not the clients' host."""
    team.site.wait_for_cluster()
    team.run("postgres update db")
    if team.primary() is team.site.console:
        team.run("postgres switchover db")
        team.run("postgres update db")
    team.wait_for_health()
    host = team.primary()
    yield host
    host.power_on()


@pytest.fixture
def messages(team):
    """What a webhook channel receives."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            received.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

    with HTTPServer((GATEWAY, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        team.site.nomadpy(f"alerts channel add ops http://{GATEWAY}:{server.server_port}/")
        yield received
        team.site.nomadpy("alerts channel delete ops")
        server.shutdown()


def events(team, since):
    container = "$(docker ps -q --filter 'name=^clients-[0-9a-f-]{36}$')"
    lines = team.site.console.run(f"docker logs --since {since} {container}").splitlines()
    return [(float(at), kind, text) for at, kind, text in (line.split(" ", 2) for line in lines)]


def wait_for_clients(team):
    since = time.time()

    def both_work():
        time.sleep(2)
        kinds = [kind for _, kind, _ in events(team, since)]
        return all(kinds.count(client) >= 20 for client in CLIENTS)

    wait(both_work, "both clients to work", 120)


def recovery_s(team, name, action):
    """Return the longest time that either client went without a commit or a notification."""
    since = time.time()
    wait_for_clients(team)
    started = time.time()
    action()
    wait_for_clients(team)
    log, gaps = events(team, since), {}
    for client in CLIENTS:
        rows = [row for row in log if row[1].startswith(client)]
        for _, repeats in itertools.groupby(rows, lambda row: row[1:]):
            at, kind, text = next(repeats)
            print(f"  {at - started:+.1f}s {kind} {text}")
        times = [at for at, kind, _ in rows if kind == client]
        gaps[client] = round(max(b - a for a, b in itertools.pairwise(times) if b > started), 1)
    print(f"Recovery time, {name}: {gaps}, load average {os.getloadavg()[0]:.1f}")
    return max(gaps.values())


def timeline(team, database="db"):
    return int(team.sql("SELECT pg_walfile_name(pg_current_wal_lsn())", database)[:8], 16)


def alert_kinds(team):
    return [alert["Kind"] for alert in team.site.get("/v1/alerts", namespace="*")]


def test_recovery_time_of_a_switchover(team, primary):
    seconds = recovery_s(team, "switchover", lambda: team.run("postgres switchover db"))
    assert "Last failover" not in team.run("postgres status db")
    assert seconds <= 5


def test_recovery_time_of_a_clean_reboot(team, primary):
    team.site.make_leader(primary)

    def reboot():
        primary.attempt("systemctl reboot")
        wait(lambda: not primary.is_on, "the shutdown")

    seconds = recovery_s(team, "clean reboot", reboot)
    assert "job-failed-over" not in alert_kinds(team)
    assert seconds <= 5


@pytest.mark.parametrize("server", ["follower", "leader"])
def test_recovery_time_of_a_power_cut(team, primary, server):
    team.site.make_leader(primary if server == "leader" else team.site.console)

    def cut():
        primary.power_off()
        started = time.time()
        team.wait_for_health("failing")
        print(f"The job was failing after {time.time() - started:.1f}s")
        status = team.run("postgres status db")
        assert "= healthy" not in status
        assert "patronictl failover" not in status

    assert recovery_s(team, f"power cut of a Raft {server}", cut) <= 35


def test_an_update_hands_over_once_even_if_the_primary_comes_first(team, primary):
    def status():
        return json.loads(team.run("postgres status -json db"))

    def first_is_primary():
        rows = status()["Members"]
        if rows[0]["Role"] == "sync replica":
            team.run("postgres switchover db")
        elif rows[0]["Role"] == "replica":
            team.run(f"alloc restart {team.member('sync replica')['Alloc']}")
        team.run("postgres update db")
        return rows[0]["Role"] == "primary"

    wait(first_is_primary, "the first member to be the primary")
    before = timeline(team)
    recovery_s(team, "update", lambda: team.run("postgres update -memory 2048 db"))
    assert timeline(team) == before + 1


def test_parameters_roll_out_and_stop_at_the_first_replica_that_fails(team, primary):
    # The validation on the primary passes, because only the replicas lack the file.
    primary.run(f"docker exec {MEMBER} sh -c 'cp /opt/bin/../lib/auto_explain.so /tmp'")
    before = timeline(team), team.sql("SELECT pg_postmaster_start_time()")
    output = team.run("postgres config db shared_preload_libraries=/tmp/auto_explain", fails=True)
    assert output.count("Restarting") == 1
    assert "were restored" in output
    wait(lambda: "restart is pending" not in team.run("postgres update db"), "the rollback", 60)
    assert (timeline(team), team.sql("SELECT pg_postmaster_start_time()")) == before
    for limit in ("150", "120"):
        team.run(f"postgres config db max_connections={limit}")
        for host in team.site.hosts:
            assert (
                host.run(f"docker exec {MEMBER} psql -Atc 'SHOW max_connections'").strip() == limit
            )
    assert timeline(team) == before[0] + 1


def test_a_frozen_primary_is_replaced_for_every_client_with_one_message(team, primary, messages):
    wait(lambda: "job-failed-over" not in alert_kinds(team), "earlier failovers to clear")
    console = team.site.console
    forward = console.run(team.script("nomadpy port-forward db 15432:5432 &>../forward & echo $!"))
    wait(lambda: "Forwarding" in (console.home / "forward").read_text(), "the port")
    url = team.run("var get -item DATABASE_URL nomad/jobs/held-clients").split()[-1]
    url = f"{url.partition('@')[0]}@127.0.0.1:15432/app"
    write = f"docker run --rm --network host debian:trixie-slim psql {url} -c 'INSERT INTO ticks SELECT'"
    console.run(write)
    pids = " ".join(primary.run(f"docker exec {MEMBER} pgrep -x postgres").split())
    send = f"docker exec {MEMBER} kill -%s {pids}"
    messages.clear()
    try:
        assert recovery_s(team, "frozen primary", lambda: primary.attempt(send % "STOP")) <= 55
        console.run(write)
    finally:
        primary.attempt(send % "CONT")
        console.run(f"kill {forward.split()[-1]}")
    wait(lambda: any("took over" in message["Text"] for message in messages), "the message", 90)
    assert "Last failover" in team.run("postgres update db")
    assert [m["Status"] for m in messages if "took over" in m["Text"]] == ["firing"]


def test_a_rotation_fails_no_connection(team, primary):
    team.run("up")
    team.start_visits()
    try:
        first = len(team.visits.requests)
        team.outage_s("Rotation", lambda: team.run("postgres rotate db"))
    finally:
        team.visits.stop()
    assert not [visit.error for visit in team.visits.requests[first:] if visit.error]
    team.run("down")


@contextlib.contextmanager
def without_s3(team):
    rule = f"FORWARD -t mangle -p tcp -d {GATEWAY} --dport {team.s3.endpoint.rpartition(':')[2]} -j DROP"
    with contextlib.ExitStack() as undo:
        for host in team.site.hosts:
            host.run(f"iptables -w -I {rule}")
            undo.callback(host.run, f"iptables -w -D {rule}")
        yield


def fill_with_wal(team, host):
    """Leave 330 MiB on a primary's host, and write WAL until another member takes over."""
    host.run("fallocate -l $(($(df -m --output=avail /var/lib | tail -1) - 330))M /var/lib/filler")
    write = shlex.quote("SET synchronous_commit = local; SELECT txid_current(), pg_switch_wal()")

    def successor():
        host.attempt(f"docker exec {MEMBER} psql -c {write} -c {write} -c {write}")
        ask = f"docker exec {MEMBER} psql -Atc 'SELECT pg_is_in_recovery()'"
        others = [other for other in team.site.hosts if other is not host]
        return next((other for other in others if other.attempt(ask).stdout == "f\n"), None)

    return wait(successor, "a failover")


def test_two_full_disks_while_s3_is_down_leave_no_gap_in_the_archive(team, primary):
    team.run("postgres backup db")
    try:
        with without_s3(team):
            timestamp = team.drop_table("orders")
            second = fill_with_wal(team, primary)
            wait_for_clients(team)
            fill_with_wal(team, second)
        team.run("postgres update db")
    finally:
        for host in team.site.hosts:
            host.run("rm -f /var/lib/filler")
    team.site.wait_for_cluster()
    team.wait_for_health()
    wait(lambda: "still has to archive" not in team.run("postgres status db"), "the leftover WAL")
    assert "cannot be restored" not in team.run("postgres backups db")
    team.run(f"postgres restore -members 1 -to '{timestamp}' db db2")
    assert team.rows("orders", "db2") == list(range(1, 1001))
    team.site.nomadpy("postgres delete -namespace shop -data -yes db2")


def test_a_database_from_the_first_release_gets_every_feature_from_an_update(team):
    console = team.site.console
    source = release("2b104404", console.home / "released")
    for command in ("create -backup s3://backups/postgres old", "attach old web"):
        team.site.type_in(console, team.script(f"PYTHONPATH={source} nomadpy postgres {command}"))
    timestamp, before = team.drop_table("orders", "old"), timeline(team, "old")
    url = team.run("var get -item DATABASE_URL nomad/jobs/web").split()[-1]
    assert "postgres update" in team.run("postgres backups old", fails=True)
    assert "earlier nomadpy" not in team.run("postgres update old")
    assert timeline(team, "old") == before + 1
    team.run("postgres attach old web")
    assert team.run("var get -item DATABASE_URL nomad/jobs/web").split()[-1] == url
    for mode in ("disable", "require"):
        team.run(f"postgres psql old '{url}?sslmode={mode}' -c 'SELECT 1'")
    deployed = json.dumps(team.site.get("/v1/job/old", namespace="shop"))
    for feature in ("reset-on-failure", "reports-failover", "page checksums", str(1024 << 20)):
        assert feature in deployed
    for command in ("extension old vector", "config old work_mem=8MB", "rotate old", "backups old"):
        team.run(f"postgres {command}")
    team.run(f"postgres restore -members 1 -to '{timestamp}' old copy")
    assert team.rows("orders", "copy") == list(range(1, 1001))
