"""Autoscaling real services by CPU or memory usage, and from zero on the first request."""

import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import SECOND, Json, RealCluster, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# Holds as many MiB as the file says. Unlike a share of CPU time, that does not depend on how busy the machine is.
HOLD = """
import sys, time
held = []
while True:
    wanted = int(open(sys.argv[1]).read())
    del held[wanted:]
    held += [b"x" * 2**20 for _ in range(wanted - len(held))]
    time.sleep(0.1)
"""
LOAD_MIB = 340
TARGET_MIB = 100


def scaling_by(query: str, target: int, maximum: int) -> Json:
    strategy = {"target-value": [{"target": target, "threshold": 0.1}]}
    policy = {
        "evaluation_interval": "2s",
        "cooldown": "8s",
        "cooldown_on_scale_up": "5s",
        "check": [{"load": [{"query": query, "strategy": [strategy]}]}],
    }
    return {"Min": 1, "Max": maximum, "Enabled": True, "Policy": policy}


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """One server and one client over mutual TLS."""
    with real_cluster(servers=1, clients=1) as running:
        yield running


def test_a_load_step_settles_at_the_right_count_and_stays_there(
    cluster: RealCluster, tmp_path: Path
) -> None:
    share = tmp_path / "share"
    share.write_text("0")
    program = tmp_path / "hold.py"
    program.write_text(HOLD)
    task = shell(f"exec python3 {program} {share}", Resources={"CPU": 20, "MemoryMB": 400})
    scaling = scaling_by("avg_memory", TARGET_MIB * 2**20, maximum=8)
    (first,) = cluster.run(job("hold", group(task, Scaling=scaling)))

    def status() -> Json:
        """Return the scale status, and spread the load over the running instances as a load balancer would."""
        group_status: Json = cluster.any_api.get("/v1/job/hold/scale")["TaskGroups"]["group"]
        staged = share.with_suffix(".new")
        staged.write_text(str(LOAD_MIB // group_status["Desired"]))
        staged.replace(share)
        return group_status

    until(lambda: status()["Running"] == 4, seconds=60, what="four allocations")
    events = status()["Events"]
    assert f"against a target of {TARGET_MIB * 2**20:g}" in events[0]["Message"]
    end = time.monotonic() + 12
    while time.monotonic() < end:
        current = status()
        assert (current["Desired"], len(current["Events"])) == (4, len(events)), current["Events"]
        time.sleep(0.3)
    state = cluster.alloc(first["ID"])["TaskStates"]["main"]
    assert (state["State"], state["Restarts"]) == ("running", 0)


def test_a_service_that_uses_its_cpu_scales_out(cluster: RealCluster) -> None:
    task = shell("while :; do :; done")
    cluster.run(job("spin", group(task, Scaling=scaling_by("avg_cpu", 1, maximum=2))))

    def status() -> Json:
        group_status: Json = cluster.any_api.get("/v1/job/spin/scale")["TaskGroups"]["group"]
        return group_status

    until(lambda: status()["Running"] == 2, seconds=60, what="a second allocation")
    (event,) = status()["Events"]
    cluster.stop_job("spin")
    assert event["Message"].startswith("autoscaler: 1 -> 2 because measured ")


def test_a_service_scales_from_zero_on_a_request_and_back(
    cluster: RealCluster,
) -> None:
    (port,) = free_ports(1)
    requests = {"target-value": [{"target": 20}]}
    policy = {
        "evaluation_interval": "1s",
        "cooldown": "4s",
        "cooldown_on_scale_up": "1s",
        "check": [{"load": [{"source": "proxy", "query": "avg_requests", "strategy": [requests]}]}],
    }
    service = {"Name": "zero", "PortLabel": "http", "Proxy": {"Port": port}}
    task_group = group(
        shell("cd $NOMAD_ALLOC_DIR; exec python3 -m http.server $NOMAD_PORT_http"),
        count=0,
        Networks=[{"DynamicPorts": [{"Label": "http"}]}],
        Services=[service],
        Scaling={"Min": 0, "Max": 3, "Enabled": True, "Policy": policy},
        Update={"MinHealthyTime": SECOND // 2, "HealthCheck": "task_states"},
    )
    cluster.any_api.put("/v1/jobs", {"Job": job("zero", task_group)})

    def status() -> Json:
        group_status: Json = cluster.any_api.get("/v1/job/zero/scale")["TaskGroups"]["group"]
        return group_status

    def responds() -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=30) as response:
                return bool(response.status == 200)
        except urllib.error.URLError as error:
            # The node may not be listening yet, but every accepted connection must get a response.
            if not isinstance(error.reason, ConnectionRefusedError):
                raise
            return False

    until(responds, seconds=30, what="an answer")
    (event,) = status()["Events"]
    assert (
        event["Message"] == "autoscaler: 0 -> 1 because 1 connection is waiting for an allocation"
    )
    until(lambda: status()["Running"] == 0, seconds=40, what="the service to sleep")
    assert responds()
