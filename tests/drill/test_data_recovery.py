"""PostgreSQL and its pushed images go through the manual's runbooks for a drain, a lost host and the loss of all hosts."""

import contextlib
import json
import re
import shutil
import time

import pytest
from jepsen_style.lab.lan import GATEWAY

from tests.support.docs.doc_blocks import ROOT
from tests.support.docs.doc_steps import Step
from tests.support.drill.drill_cluster import LOG_IN
from tests.support.drill.drill_manual import Section, printed_join_command, type_in
from tests.support.drill.production_checks import writers
from tests.support.drill.production_image import import_base_image
from tests.support.s3_servers import s3_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PSQL = "docker exec -e PGPASSWORD=password $(docker ps -qf 'name=db-[-0-9a-f]*$') psql -qtA -h 127.0.0.1 -U postgres -c"


def nomadpy(host, arguments):
    return type_in(host, Step("drill", f"nomadpy {arguments}"))


def query(host, arguments):
    return json.loads(host.run(f". /etc/nomadpy/admin.env; nomadpy {arguments} -json"))


def sql(host, statement):
    wait(lambda: not host.attempt(f"{PSQL} 'select 1'").returncode, f"PostgreSQL on {host.name}")
    return host.run(f"{PSQL} '{statement}'").split()


def deploy_database(host):
    import_base_image(host)
    shutil.copytree(ROOT / "tests/drill/application", host.home, dirs_exist_ok=True)
    compose = host.home / "compose.yaml"
    text = re.sub(r"(?s)    deploy:.*?(?=\nvolumes:)", "", compose.read_text())
    compose.write_text(text)
    for name in ("db_password.txt", "web_password.txt"):
        (host.home / name).write_text("password")
    nomadpy(host, "network enable -allow-unencrypted")
    nomadpy(host, "up")


def test_a_database_survives_a_drain_a_lost_host_and_the_loss_of_all_hosts(site, request):
    lab = site.new_lab()
    stack = contextlib.ExitStack()
    request.addfinalizer(stack.close)
    s3 = stack.enter_context(s3_server(host=GATEWAY))

    def new_host(name):
        return site.current.add_host(lab, name)

    first, second = new_host("first"), new_host("second")
    join = printed_join_command(nomadpy(first, "cluster init"))
    type_in(first, LOG_IN)
    nomadpy(first, s3.volume_backups_command())
    deploy_database(first)
    type_in(second, join)
    sql(first, "create table drill as select 1 as n")
    nodes = {node["Name"]: node["ID"] for node in query(first, "node status")}

    drain = Section("how-to/volume-replicas", "Move a volume").inline(
        "nomadpy node drain -enable -move-volumes NODE"
    )
    assert "Warning" not in type_in(first, drain, examples={"NODE": nodes["first"]})
    nomadpy(first, "node eligibility -enable -self")
    # The default drill recovers from a replica, and this one from a backup.
    nomadpy(first, "volume replica disable -yes ledger-data")
    sql(second, "insert into drill values (2)")
    nomadpy(first, "volume backup create ledger-data")
    sql(second, "insert into drill values (3)")

    second.power_off()
    recover = Section("how-to/volume-replicas", "Recover from a lost host").inline(
        "nomadpy volume recover VOLUME"
    )
    examples = {"-force": "-force -yes"}
    lost = f". /etc/nomadpy/admin.env; nomadpy node lost {nodes['second']}"
    wait(lambda: not first.attempt(lost).returncode, "the node to be declared lost")
    refused = first.attempt(". /etc/nomadpy/admin.env; nomadpy volume recover -yes ledger-data")
    assert (refused.returncode, "may still be running" in refused.stdout) == (1, True)
    type_in(first, recover, examples={"VOLUME": "-force -yes ledger-data"})
    assert sql(first, "select n from drill") == ["1", "2"]
    assert "Nothing was changed" in nomadpy(first, "volume recover ledger-data")

    second.power_on()
    (copy,) = wait(lambda: query(first, "volume copy list"), "the old copy to be set aside")
    nomadpy(first, "volume copy list")
    assert second.path(f"{copy['HostPath']}/data/PG_VERSION").exists()
    assert not writers(second.processes(), "ledger-data")
    nomadpy(first, f"volume copy delete -yes {copy['ID'][:8]}")
    assert not second.path(copy["HostPath"]).exists()

    sql(first, "insert into drill values (4)")
    nomadpy(first, "volume backup create ledger-data")
    wait(lambda: all(row["BackupTime"] for row in query(first, "image list")), "image backups")
    nomadpy(first, "operator snapshot key snapshots.key")
    nomadpy(first, "operator snapshot save backup.snap")
    first.power_off()
    second.power_off()
    third, fourth = new_host("third"), new_host("fourth")
    for name in ("backup.snap", "snapshots.key"):
        shutil.copy(first.home / name, third.home)
    started = time.monotonic()
    restore, _, log_in, recover_all = Section("how-to/repair", "Without a recovery file").steps
    type_in(fourth, printed_join_command(type_in(third, restore)))
    type_in(third, log_in, recover_all, examples=examples)
    (host,) = wait(
        lambda: [host for host in (third, fourth) if writers(host.processes(), "ledger-data")],
        "the database to start",
    )
    assert sql(host, "select n from drill") == ["1", "2", "4"]
    print(f"Restored the cluster and the database in {time.monotonic() - started:.0f}s")
    wait(lambda: all(len(row["Nodes"]) == 2 for row in query(third, "image list")), "image copies")
