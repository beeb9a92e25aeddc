"""A fenced database is recovered from a backup while its old host, cut off from the cluster, still reaches the users."""

import re
import shutil
import subprocess
import time

import pytest
from jepsen_style.fixtures.postgres import postgres_programs

from nomadpy.demo.client import ApiError
from nomadpy.models.gotime import to_ns
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_load import Stream
from tests.support.drill.production_checks import ledger_errors
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SETTINGS = """
client {
  volume_backups {
    repository    = "%s"
    password_file = "/etc/nomadpy/restic-password"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"""
VOLUME = """
type      = "host"
name      = "fenced"
plugin_id = "mkdir"
node_id   = "%s"
parameters { uid = 999 }
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
"""


def sql(host, statement):
    server = f"host={host.address} user=postgres connect_timeout=2 tcp_user_timeout=5000 keepalives_idle=2"
    command = [f"{postgres_programs()}/psql", "-XqAtc", statement, server]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise ApiError(done.stderr)
    return done.stdout


def task_pids(host):
    return host.pids("/data/pg") | host.pids("86399")


def watchdogs(host):
    return host.attempt("pgrep -f 'fencing/[w]atchdog'").stdout.split()


def deploy(site):
    repository = site.lab.shared / "repository"
    repository.mkdir()
    for host in (site.console, site.storage):
        host.write("/etc/nomadpy/restic-password", site.password)
        host.write("/etc/nomadpy/backups.hcl", SETTINGS % repository)
        host.run("systemctl restart nomadpy")
        site.wait_for_cluster()
    site.storage.run(f"docker load -i {save_image(site.console, repository.parent)}")
    node = next(node for node in site.get("/v1/nodes") if node["Name"] == site.storage.name)
    (site.project / "volume.hcl").write_text(VOLUME % node["ID"])
    site.nomadpy("volume create volume.hcl")
    assert not watchdogs(site.storage)
    shutil.copy(ROOT / "tests/drill/application/fenced.hcl", site.project)
    site.nomadpy("job run fenced.hcl")
    table = "CREATE TABLE IF NOT EXISTS entries (number bigint); SELECT 1"
    wait(lambda: sql(site.storage, table), "the database")
    return node["ID"]


def save_image(host, directory):
    host.run(f"docker save -o {directory}/image.tar ledger-base:local")
    return directory / "image.tar"


def partition(site, action):
    for peer in (site.console, site.guarded):
        site.storage.run(f"ip route {action} blackhole {peer.address}")


def test_a_partitioned_host_acknowledges_no_write_after_its_replacement_starts(empty_site, request):
    site, acknowledged = empty_site, {}
    old, new = site.storage, site.console
    node_id = deploy(site)

    def write(host, number):
        sql(host, f"INSERT INTO entries VALUES ({number})")
        acknowledged[number] = (host, time.time())

    def times(host, since=0):
        return [at for by, at in list(acknowledged.values()) if by is host and at > since]

    def wait_for_writes(host):
        now = time.time()
        wait(lambda: len(times(host, now)) >= 10, f"writes to {host.name}")

    writer = Stream(write, lambda: [old, new], 0.05)
    request.addfinalizer(writer.stop)
    pids = task_pids(old)
    old.run("systemctl restart nomadpy")
    site.wait_for_cluster()
    wait_for_writes(old)
    site.nomadpy("volume backup create fenced")
    wait_for_writes(old)
    assert (task_pids(old), len(pids), len(watchdogs(old))) == (pids, 3, 1)

    # With the agent and Docker frozen, only the watchdog can stop the tasks.
    partition(site, "add")
    old.run("systemctl kill --kill-whom=main -s STOP nomadpy docker")
    partitioned = time.time()
    wait(lambda: site.get(f"/v1/node/{node_id}")["Status"] == "down", "the node to be down")
    recover = ". /etc/nomadpy/admin.env; nomadpy volume recover -yes fenced"
    while (done := new.attempt(recover)).returncode:
        assert time.time() < partitioned + 180, done.stdout
        time.sleep(2)
    print(done.stdout)
    assert not task_pids(old)
    wait_for_writes(new)

    partition(site, "delete")
    old.run("systemctl kill --kill-whom=main -s CONT nomadpy docker")
    site.wait_for_cluster()
    wait(lambda: not watchdogs(old), "the old host to finish the allocation")
    wait_for_writes(new)
    writer.stop()

    (replacement,) = site.running("fenced")
    started = to_ns(replacement["TaskStates"]["db"]["StartedAt"]) / 1e9
    backed_up = to_ns(re.search(r"Backup .*\((.*)\)", done.stdout)[1]) / 1e9
    stored = list(map(int, sql(new, "SELECT number FROM entries").split()))
    kept = [n for n, (host, at) in acknowledged.items() if host is new or at < backed_up]
    print(
        f"After the partition, the old host wrote for {max(times(old)) - partitioned:.1f}s, and its"
        f" replacement started at {started - partitioned:.1f}s."
        f" {len(acknowledged.keys() - stored)} of {len(acknowledged)} writes were lost."
    )
    assert min(times(old)) < backed_up < partitioned < max(times(old)) < started
    assert not ledger_errors(kept, stored)
    assert not task_pids(old)
