"""CSI plugins in containers, deployed the way that storage vendors' guides do it.

test_current_versions.py runs this file with a private /dev, because Docker 20.10 cannot start privileged containers on
every test host.
"""

import json
import os
import stat
import sys
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from tests.support.csi_cluster import PLUGIN, await_plugin, with_volume
from tests.support.debian_sid import current_docker, current_programs
from tests.support.docker_daemon import IMAGE
from tests.support.podman_service import podman
from tests.support.real_cluster import contained, group, job, real_cluster

__all__ = ["current_docker", "current_programs", "podman"]

pytestmark = pytest.mark.real_time

CLIENT = """
plugin "{driver}" {{
  config {{
    allow_privileged = true
    {more}
    volumes {{
      enabled = true
    }}
  }}
}}
"""
PLUGIN_JOB = """
job "KIND" {
  type = "system"
  group "plugin" {
    task "plugin" {
      driver       = "docker"
      kill_timeout = "1s"
      config {
        image      = "busybox:local"
        args       = ARGS
        privileged = "KIND" == "node"
        volumes    = concat(VOLUMES, ["./local/settings:/etc/plugin/settings"])
        mounts     = [{ type = "tmpfs", target = "/keys", tmpfs_options = { size = 65536 } }]
      }
      env {
        CSI_ENDPOINT = "unix://socket/csi.sock"
        METRICS      = true
      }
      template {
        data        = "settings"
        destination = "${NOMAD_TASK_DIR}/settings"
      }
      csi_plugin {
        id             = "directory"
        type           = "KIND"
        mount_dir      = "/socket"
        health_timeout = "2m"
      }
    }
  }
}
"""
VOLUME = """
id           = "db"
type         = "csi"
plugin_id    = "directory"
capacity_min = "1G"
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
secrets {
  access-key = "secret"
}
"""


@pytest.fixture
def cluster(current_docker, podman):
    assert os.path.samefile("/dev", "/run/dev"), "run test_current_versions.py instead"
    extra = CLIENT.format(driver="docker", more="")
    extra += CLIENT.format(driver="podman", more=f'socket_path = "{podman.endpoint}"')
    hosts = [current_docker.endpoint]
    with real_cluster(servers=1, clients=1, docker_hosts=hosts, client_extra=extra) as running:
        yield running


@pytest.mark.parametrize("driver", ["docker", "podman"])
def test_a_plugin_sees_a_disk_that_is_attached_after_it_started(cluster, driver):
    link = Path(f"/dev/disk/by-id/scsi-{driver}")
    script = f"until [ -b {link} ]; do sleep 1; done; echo found ${{CSI_ENDPOINT}}; sleep 600"
    allocs = []
    for name, volumes in (("plain", []), ("own-mount", ["/dev:/dev"])):
        task = contained(
            IMAGE,
            script,
            Driver=driver,
            Config={"privileged": True, "volumes": volumes, "network_mode": "none"},
            CSIPluginConfig={"ID": name, "Type": "node", "HealthTimeout": 300 * 10**9},
        )
        allocs += cluster.run(job(name, group(task)))
    # The device number is reserved for experiments, and nothing opens it.
    os.mknod(f"/dev/{driver}-disk", stat.S_IFBLK, os.makedev(240, 0))
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(f"../../{driver}-disk")
    for alloc in allocs:
        cluster.wait_log(alloc, "found unix:///csi/csi.sock")


def test_data_survives_the_replacement_and_garbage_collection_of_the_node_plugin(cluster, tmp_path):
    def submit(text, *words):
        (tmp_path / "file.hcl").write_text(text)
        cluster.command(cluster.servers[0], *words, str(tmp_path / "file.hcl"))

    def run_plugin(kind):
        # The image borrows the host's Python.
        paths = {"/usr", "/lib", "/lib64", sys.prefix, sys.base_prefix, str(PLUGIN.parents[2])}
        volumes = [f"{path}:{path}:ro" for path in sorted(paths) if os.path.exists(path)]
        volumes.append(f"{tmp_path}/storage:/storage")
        args = [sys.executable, str(PLUGIN), "/storage", "${node.unique.name}"]
        text = PLUGIN_JOB.replace("KIND", kind).replace("ARGS", json.dumps(args))
        submit(text.replace("VOLUMES", json.dumps(volumes)), "job", "run", "-detach")

    api = cluster.any_api
    (tmp_path / "storage").mkdir()
    run_plugin("node")
    run_plugin("controller")
    await_plugin(cluster, 1)
    until(
        lambda: api.get("/v1/plugin/csi/directory")["ControllersHealthy"],
        seconds=90,
        what="the controller",
    )
    submit(VOLUME, "volume", "create")
    writer = contained(IMAGE, "echo precious > /data/rows && echo written; sleep 600")
    (alloc,) = cluster.run(job("writer", with_volume(writer, "db", "/data")))
    cluster.wait_log(alloc, "written")

    (old,) = api.get("/v1/job/node/allocations")
    (directory,) = cluster.folder.glob(f"*/data/alloc/{old['ID']}")
    cluster.stop_job("node")
    api.put("/v1/system/gc")
    until(
        lambda: not directory.exists(),
        seconds=60,
        what="garbage collection",
    )
    run_plugin("node")
    await_plugin(cluster, 1)
    cluster.stop_job("writer")
    (alloc,) = cluster.run(
        job("reader", with_volume(contained(IMAGE, "cat /data/rows; sleep 600"), "db", "/data"))
    )
    cluster.wait_log(alloc, "precious")
    cluster.stop_job("reader")
    until(lambda: not api.get("/v1/volume/csi/db")["Attachments"], seconds=60, what="the detach")
    mounts = Path("/proc/mounts").read_text().splitlines()
    assert not [line for line in mounts if str(cluster.folder) in line and "/csi/" in line]
