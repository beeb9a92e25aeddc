"""A container, a JVM and a VM in one group network, under a real agent that is killed."""

import urllib.request

import pytest

from nomadpy.demo.client import until
from tests.support.agent import guests
from tests.support.agent.exec_tasks import open_to_all
from tests.support.docker_daemon import IMAGE
from tests.support.podman_service import podman
from tests.support.real_cluster import group, job, real_cluster

__all__ = ["podman"]
pytestmark = [pytest.mark.real_time, pytest.mark.long]

SERVER = (
    "trap 'echo bye; exit' TERM; echo hello > /tmp/index.html; httpd -p 8080 -h /tmp; echo up;"
    " while :; do sleep 0.1; done"
)
CONFIGURATION = """
client {{
  host_volume "files" {{ path = "{files}" }}
}}
plugin "nomad-driver-podman" {{
  config {{ socket_path = "{socket}" }}
}}
"""


def task(driver, **config):
    return {
        "Name": driver,
        "Driver": driver,
        "Config": config,
        "KillTimeout": 20 * 10**9,
        "Resources": {"CPU": 100, "MemoryMB": 128},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        "VolumeMounts": [{"Volume": "files", "Destination": "/files"}],
    }


def test_tasks_survive_a_killed_agent_and_then_stop_gracefully(podman, tmp_path):
    guests.build_jar(open_to_all(tmp_path))
    guests.write_disk(tmp_path / "disk.img")
    tasks = group(
        task("podman", image=IMAGE, command="sh", args=["-c", SERVER], extra_hosts=["a:192.0.2.7"]),
        task("java", jar_path="/files/guest.jar", jvm_options=guests.SMALL_JVM),
        task("qemu", image_path="/files/disk.img", graceful_shutdown=True),
        Volumes={"files": {"Name": "files", "Type": "host", "Source": "files"}},
        Networks=[{"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 8080}]}],
    )
    names = [entry["Name"] for entry in tasks["Tasks"]]
    extra = CONFIGURATION.format(files=tmp_path, socket=podman.endpoint)
    with real_cluster(servers=1, clients=1, client_extra=extra) as cluster:
        (alloc,) = cluster.run(job("three", tasks))
        for name in names:
            cluster.wait_log(alloc, "up\n", task=name, seconds=60)
        (agent,) = cluster.clients
        agent.kill()
        (port,) = cluster.alloc(alloc["ID"])["AllocatedResources"]["Shared"]["Ports"]
        url = f"http://{port['HostIP']}:{port['Value']}/"
        assert urllib.request.urlopen(url, timeout=10).read() == b"hello\n"
        agent.start()

        def measured():
            task_stats = cluster.any_api.get(f"/v1/client/allocation/{alloc['ID']}/stats")["Tasks"]
            used = [stats["ResourceUsage"]["MemoryStats"]["Usage"] for stats in task_stats.values()]
            return len(used) == len(names) and all(used)

        until(measured, seconds=60, what="statistics of every task")
        for name in names:
            fetch = ("busybox", "wget", "-qO-", "http://127.0.0.1:8080/")
            words = ("alloc", "exec", "-i=false", "-task", name, alloc["ID"], *fetch)
            assert cluster.command(cluster.servers[0], *words) == "hello\n"
        cluster.stop_job("three")
        for name in names:
            assert cluster.wait_log(alloc, "bye\n", task=name).count("up\n") == 1
            assert cluster.alloc(alloc["ID"])["TaskStates"][name]["Restarts"] == 0
