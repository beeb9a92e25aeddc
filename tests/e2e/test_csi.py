"""CSI volumes on a real cluster with a real gRPC plugin."""

import glob
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.leftovers import end_processes_of
from tests.support.csi_cluster import (
    PLUGIN,
    SHORT_HEARTBEAT_CONFIG,
    WRITER,
    await_plugin,
    start_plugin,
    with_volume,
)
from tests.support.partners import HOME, install, partner
from tests.support.real_cluster import SECOND, isolated, job, processes_in, real_cluster, shell

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.failif(os.geteuid() != 0, reason="the plugin needs root to mount"),
]

SANITY = "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.6.0"
SPEC = """
id           = "{id}"
type         = "csi"
plugin_id    = "directory"
capacity_min = "{size}"
{more}
capability {{
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}}
parameters {{
  password = "in-the-clear"
}}
secrets {{
  password = "in-the-clear"
  token    = "never-shown"
}}
"""


@pytest.fixture(scope="module")
def cluster():
    with real_cluster(servers=1, clients=2, server_extra=SHORT_HEARTBEAT_CONFIG) as running:
        start_plugin(running)
        yield running


def released(cluster, volume_id):
    until(
        lambda: not cluster.any_api.get(f"/v1/volume/csi/{volume_id}")["Attachments"],
        seconds=60,
        what=f"{volume_id} to be detached",
    )


def test_a_volume_is_created_used_expanded_snapshotted_and_deleted(cluster, tmp_path):
    def cli(*words):
        return cluster.command(cluster.servers[0], *words)

    def write_spec(verb, volume_id, size="1GiB", more=""):
        (tmp_path / "v.hcl").write_text(SPEC.format(id=volume_id, size=size, more=more))
        return cli("volume", verb, str(tmp_path / "v.hcl"))

    assert "directory.csi.example.com" in cli("plugin", "status", "dir")
    external_id = write_spec("create", "db[0]").split()[3]
    task = shell("echo precious > data/rows; echo written; exec sleep 600")
    (alloc,) = cluster.run(job("writer", with_volume(task, "db[0]")))
    cluster.wait_log(alloc, "written")
    assert "attached" in cli("volume", "status", "db[0]")

    assert "capacity 2.0 GiB" in write_spec("create", "db[0]", "2GiB")
    state = cluster.folder / "storage/state.json"
    until(
        lambda: (
            json.loads(state.read_text())["volumes"][external_id].get("file_system_bytes")
            == 2 << 30
        ),
        seconds=30,
        what="the node to expand the volume",
    )
    snapshot = cli("volume", "snapshot", "create", "db[0]").splitlines()[1].split()[0]
    assert snapshot in cli("volume", "snapshot", "list")

    cluster.any_api.put("/v1/namespace/other", {"Name": "other"})
    other = {"plugin_id": "directory", "namespace": "other"}
    assert cluster.any_api.get("/v1/volumes/snapshot", **other)["Snapshots"] == []
    assert cluster.any_api.get("/v1/volumes/external", **other)["Volumes"] == []
    with pytest.raises(ApiError, match="not found in namespace"):
        cluster.any_api.delete("/v1/volumes/snapshot", snapshot_id=snapshot, **other)
    for source in ({"SnapshotID": snapshot}, {"CloneID": external_id}):
        theft = {"ID": "x", "PluginID": "directory", "RequestedCapabilities": [WRITER], **source}
        with pytest.raises(ApiError, match="namespace"):
            cluster.any_api.put("/v1/volume/csi/x/create", {"Volumes": [theft]}, namespace="other")

    write_spec("create", "copy", more=f'snapshot_id = "{snapshot}"')
    reader = with_volume(isolated("grep precious /data/rows"), "copy", "/data")
    cluster.any_api.put("/v1/jobs", {"Job": job("reader", reader, kind="batch")})
    cluster.wait_allocs("reader", "complete", 1)
    cluster.stop_job("writer")
    released(cluster, "copy")
    released(cluster, "db[0]")
    assert "/data/csi/" not in "".join(
        line
        for line in Path("/proc/mounts").read_text().splitlines()
        if str(cluster.folder) in line
    )

    cli("volume", "deregister", "db[0]")
    assert "registered" in write_spec("register", "again", more=f'external_id = "{external_id}"')
    cli("volume", "snapshot", "delete", "-secret", "a=b", "directory", snapshot)
    for name in ("again", "copy"):
        cli("volume", "delete", name)
    assert json.loads(state.read_text())["volumes"] == {}
    grep = subprocess.run(["grep", "-rl", "never-shown", cluster.folder], capture_output=True)
    assert not grep.stdout


@pytest.mark.long
def test_postgres_keeps_every_committed_row_through_a_drain_and_a_power_cut(cluster):
    installed = sorted(glob.glob("/usr/lib/postgresql/*/bin/postgres"))
    programs = Path(installed[-1] if installed else partner("postgres", "postgresql")).parent
    volume = {"ID": "pg", "PluginID": "directory", "RequestedCapabilities": [WRITER]}
    cluster.any_api.put("/v1/volume/csi/pg/create", {"Volumes": [volume]})
    # The mount is repeated at a path that the unprivileged user can reach.
    script = f"""exec unshare -m sh -ec 'mount --bind data/ /mnt; cd /mnt
        as_nobody="setpriv --reuid 65534 --regid 65534 --clear-groups"
        [ -d db ] || $as_nobody {programs}/initdb -A trust -U postgres -D db
        rm -f db/postmaster.pid
        exec $as_nobody {programs}/postgres -D db -h 127.0.0.1 -p $NOMAD_PORT_db -k ""'"""
    task = shell(script, Resources={"CPU": 100, "MemoryMB": 512}, KillTimeout=20 * SECOND)
    database = with_volume(task, "pg") | {"Networks": [{"DynamicPorts": [{"Label": "db"}]}]}
    cluster.any_api.put("/v1/jobs", {"Job": job("pg", database)})

    def sql(alloc, statement):
        port = cluster.alloc(alloc["ID"])["AllocatedResources"]["Shared"]["Ports"][0]["Value"]
        address = f"postgresql://postgres@127.0.0.1:{port}/postgres"
        done = subprocess.run([programs / "psql", address, "-Atc", statement], capture_output=True)
        return done.stdout.decode().split() if done.returncode == 0 else None

    def serving(exclude=""):
        def poll():
            running = [
                a for a in cluster.allocs("pg", status="running") if a["NodeName"] != exclude
            ]
            return next((a for a in running if sql(a, "select 1")), None)

        return until(poll, seconds=180, what="PostgreSQL to accept queries")

    committed = []

    def insert(alloc):
        for number in range(len(committed), len(committed) + 25):
            assert sql(alloc, f"insert into rows values ({number})")
            committed.append(str(number))

    first = serving()
    sql(first, "create table rows (n int)")
    insert(first)
    drain = f"/v1/node/{first['NodeID']}/drain"
    cluster.any_api.put(drain, {"DrainSpec": {"Deadline": 600 * SECOND}})
    second = serving(exclude=first["NodeName"])
    assert sql(second, "select n from rows order by n") == committed

    cluster.any_api.put(drain, {"DrainSpec": None, "MarkEligible": True})
    await_plugin(cluster, 2)
    insert(second)
    host = cluster.daemon(second["NodeName"])
    tasks = processes_in({second["ID"]})
    assert tasks
    host.kill()
    for pid in tasks:
        os.kill(pid, signal.SIGKILL)
    end_processes_of(host.folder)
    third = serving(exclude=second["NodeName"])
    assert sql(third, "select n from rows order by n") == committed
    assert "automatic recovery in progress" in cluster.logs(third, kind="stderr")


@pytest.mark.long
def test_the_example_plugin_passes_csi_sanity(tmp_path):
    sanity = shutil.which("csi-sanity") or HOME / "csi-sanity/bin/csi-sanity"
    if not Path(sanity).exists():
        environment = {**os.environ, "GOBIN": str(Path(sanity).parent)}
        install("nice", partner("go"), "install", SANITY, env=environment)
    endpoint = f"unix://{tmp_path}/csi.sock"
    command = [sys.executable, PLUGIN, tmp_path / "storage", "node-1"]
    with subprocess.Popen(command, env={**os.environ, "CSI_ENDPOINT": endpoint}) as plugin:
        try:
            until((tmp_path / "csi.sock").exists, seconds=30, what="the plugin to listen")
            options = {
                "endpoint": endpoint,
                "mountdir": tmp_path / "m",
                "stagingdir": tmp_path / "s",
            }
            flags = [f"--csi.{name}={value}" for name, value in options.items()]
            done = subprocess.run(
                [sanity, "--ginkgo.no-color", *flags], capture_output=True, text=True
            )
        finally:
            plugin.terminate()
    assert done.returncode == 0, done.stdout[-4000:]
    assert "70 Passed | 0 Failed" in done.stdout
