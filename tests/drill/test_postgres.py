"""`nomadpy postgres` under the tutorial's application, with a team's token on a default cluster.

The steps print how long writes paused. The last one replaces the cluster.
"""

import contextlib
import json
import time

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.lan import GATEWAY

from tests.support.drill.postgres_site import Team
from tests.support.s3_servers import _minio, s3_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

BACKUP = "-backup s3://backups/postgres"
PASSPHRASE = {"NOMADPY_BACKUP_PASSPHRASE": "correct horse #1"}


@pytest.fixture(scope="module")
def team(_site):
    # Downloads must precede the private network.
    base_image_archive(), _minio()
    site = _site.build_empty()
    with contextlib.ExitStack() as cleanup:
        s3 = cleanup.enter_context(s3_server("minio", GATEWAY, tls=True))
        s3.client.create_bucket(Bucket="backups")
        team = Team(site, s3.environment | PASSPHRASE)
        team.s3 = s3
        # The hosts' disks are tmpfs, so the data and WAL count as the members' memory.
        assert "synchronous, strict" in team.run(f"postgres create -memory 2048 {BACKUP} db")
        team.sql("CREATE TABLE visits (path text)")
        team.run("postgres attach db visits-web")
        team.run("up")
        team.start_visits()
        cleanup.callback(team.visits.stop)
        yield team


def test_a_switchover_and_a_drain_move_the_primary(team):
    first = team.primary()
    team.outage_s("Switchover", lambda: team.run("postgres switchover db"))
    team.wait_for_health()
    team.member("sync replica")
    second = team.primary()
    node = next(node["ID"] for node in team.site.get("/v1/nodes") if node["Name"] == second.name)
    team.outage_s("Drain", lambda: team.site.nomadpy(f"node drain -enable -yes {node}"))
    assert first is not second is not team.primary()
    team.site.nomadpy(f"node eligibility -enable {node}")
    team.wait_for_health()


def test_a_snapshot_from_before_a_switchover_keeps_the_new_primary(team):
    team.site.nomadpy("operator snapshot save ../before-switchover.snap")
    former = team.primary()
    team.run("postgres switchover db")
    team.wait_for_health()
    team.member("sync replica")
    current = team.primary()

    def restore():
        output = team.site.nomadpy("operator snapshot restore ../before-switchover.snap")
        assert '/leader" in namespace shop' in output
        # Longer than the lifetime of the primary's lock.
        time.sleep(25)

    team.outage_s("Snapshot restore", restore)
    team.wait_for_health()
    assert former is not current is team.primary()


def test_losing_the_primarys_host_loses_no_write(team):
    if team.primary() is team.site.console:
        team.run("postgres switchover db")
        team.member("sync replica")
    lost = team.primary()
    team.outage_s("Host loss", lost.power_off)
    team.wait_for_health("degraded", lost.name)
    team.run("postgres status db")
    lost.power_on()
    team.site.wait_for_cluster()
    team.wait_for_health()


def test_writes_continue_while_every_server_is_down(team):
    failures = [visit for visit in team.visits.requests if visit.error]
    for host in team.site.hosts:
        host.run("systemctl stop nomadpy")
    # Twice the lifetime of the primary's lock.
    time.sleep(40)
    assert [visit for visit in team.visits.requests if visit.error] == failures

    def start():
        for host in team.site.hosts:
            host.run("systemctl start nomadpy")
        team.site.wait_for_cluster()
        team.wait_for_health()

    team.outage_s("Servers return", start)


def test_a_replica_whose_wal_is_gone_is_copied_again(team):
    name, primary = team.member("replica")["Node"], f"alloc exec {team.member('primary')['Alloc']}"
    node = next(node["ID"] for node in team.site.get("/v1/nodes") if node["Name"] == name)
    team.site.nomadpy(f"node drain -enable -yes {node}")
    edit = f"{primary} patronictl edit-config --force --quiet"
    team.run(f"{edit} --pg wal_keep_size=16MB --pg max_slot_wal_keep_size=32MB")
    advance = "-c 'SELECT pg_switch_wal(), pg_sleep(1)' -c CHECKPOINT"
    lost = '-c "SELECT wal_status FROM pg_replication_slots"'
    wait(lambda: "lost" in team.run(f"{primary} psql -qAt {advance} {lost}"), "WAL to be removed")
    team.run(f"{edit} --pg wal_keep_size=256MB --pg max_slot_wal_keep_size=4GB")
    team.site.nomadpy(f"node eligibility -enable {node}")
    team.run("postgres scale db 3")
    assert "needs a new copy" in team.run(
        f"alloc logs -stderr {team.member('replica')['Alloc']} | grep ^member"
    )
    team.wait_for_health()


def test_an_update_replaces_members_and_keeps_edits_to_the_job(team):
    team.run("postgres job db | sed '/nomadpy_postgres/a owner = \"ann\"' > ../db.hcl")
    team.run("job run -detach ../db.hcl")
    team.outage_s("Update", lambda: team.run("postgres update -memory 2560 db"))
    assert team.sql("SHOW shared_buffers") == "640MB"
    assert team.site.get("/v1/job/db", namespace="shop")["Meta"]["owner"] == "ann"


def test_job_health_reports_lag_and_failing_archiving(team):
    team.wait_for_health()
    replica, primary = (f"alloc exec {team.member(r)['Alloc']}" for r in ("replica", "primary"))
    startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"
    pid = int(team.run(f'{replica} psql -Atc "{startup}"').split()[-1])
    team.run(f"{replica} sh -c 'kill -STOP {pid}'")
    team.run(f"{primary} chmod 0 /secrets/pgbackrest.conf")
    team.run(f"{primary} psql -c 'SELECT pg_switch_wal()'")
    team.wait_for_health("degraded", "replication lag")
    team.wait_for_health("degraded", "WAL archiving")
    assert "behind" in team.run("postgres status db")
    team.run(f"{replica} sh -c 'kill -CONT {pid}'")
    team.run(f"{primary} chmod 600 /secrets/pgbackrest.conf")
    team.wait_for_health()


def test_an_interrupted_restore_is_finished_and_a_failed_one_is_undone(team):
    restore = f"postgres restore -members 1 -to '{team.drop_table('orders')}' db"
    assert "never overwrites" in team.run(f"{restore} db", fails=True)
    too_early = "postgres restore -members 1 -to 2020-01-01T00:00:00Z db copy"
    assert "was not created" in team.run(too_early, fails=True)
    interrupt = "until grep -q deploying ../log || ! kill -0 $!; do sleep 0.2; done; kill -9 $!"
    team.run(f"{restore} copy > ../log & {interrupt}")
    team.run(f"{restore} copy")
    assert team.rows("orders", "copy") == list(range(1, 1001))
    assert "host-volume-delete" in team.run("postgres delete -data -yes copy", fails=True)
    team.run("postgres attach -database app copy reports")  # Requires that it still runs.
    team.run("postgres delete copy")
    team.run("postgres create copy")
    assert team.rows("orders", "copy") == list(range(1, 1001))
    team.site.nomadpy("postgres delete -namespace shop -data -yes copy")
    assert "reports" not in team.run("var list")
    assert [row["Name"] for row in json.loads(team.run("postgres status -json"))] == ["db"]


def test_scaling_down_and_up_keeps_the_data(team):
    for count in (1, 3):
        team.outage_s(f"Scale to {count}", lambda n=count: team.run(f"postgres scale db {n}"))
        assert bool(team.sql("SHOW synchronous_standby_names")) == (count == 3)


def test_a_deleted_database_starts_again_with_its_data(team):
    team.outage_s("Recreate", lambda: team.run("postgres delete db && nomadpy postgres create db"))


def test_a_detached_job_cannot_connect(team):
    team.run("postgres detach db visits-web")
    wait(lambda: all(visit.error for visit in team.visits.requests[-3:]), "requests to fail")
    team.run("postgres attach db visits-web")
    team.visits.wait_until_steady()


def test_a_backup_location_that_does_not_work_is_not_kept(team):
    assert "were restored" in team.run("postgres update -backup s3://missing db", fails=True)
    assert "s3://backups/postgres" in team.run("postgres backup db")
    team.wait_for_health()


def test_a_new_cluster_restores_the_rows_from_before_a_dropped_table(team, site):
    timestamp = team.drop_table("invoices")
    team.run("postgres backup db")
    team.visits.stop()
    for host in team.site.hosts:
        host.power_off()
    objects = {key: team.s3.get("backups", key) for key in team.s3.keys("backups")}
    hosts = site.build_empty()
    with s3_server("minio", GATEWAY, tls=True) as s3:
        s3.client.create_bucket(Bucket="backups")
        for key, data in objects.items():
            s3.put("backups", key, data)
        successor = Team(hosts, s3.environment | PASSPHRASE)
        successor.run(f"postgres restore {BACKUP} -to '{timestamp}' db db")
        assert successor.rows("invoices", "db") == list(range(1, 1001))
