"""Services that are scaled by what they really do: by the CPU that they use, and from zero by the first request."""

from __future__ import annotations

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

# Uses as many percent of a core as the file says, however busy the machine is.
COMPUTE = """
import sys, time
budget, before = time.process_time(), time.monotonic()
while True:
    time.sleep(0.1)
    now = time.monotonic()
    budget += float(open(sys.argv[1]).read()) / 100 * (now - before)
    before = now
    while time.process_time() < budget:
        pass
"""
LOAD = 17.5
TARGET = 5
POLICY = {
    "evaluation_interval": "2s",
    "cooldown": "8s",
    "cooldown_on_scale_up": "3s",
    "check": [
        {
            "cpu": [
                {
                    "query": "avg_cpu",
                    "strategy": [{"target-value": [{"target": TARGET, "threshold": 0.1}]}],
                }
            ]
        }
    ],
}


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
    program = tmp_path / "compute.py"
    program.write_text(COMPUTE)
    task = shell(f"exec python3 {program} {share}")
    scaling = {"Min": 1, "Max": 8, "Enabled": True, "Policy": POLICY}
    (first,) = cluster.run(job("compute", group(task, Scaling=scaling)))

    def status() -> Json:
        """What runs; the load is spread over it, as a balancer would do."""
        found: Json = cluster.any_api.get("/v1/job/compute/scale")["TaskGroups"]["group"]
        staged = share.with_suffix(".new")
        staged.write_text(str(LOAD / max(1, found["Running"])))
        staged.replace(share)
        return found

    until(lambda: status()["Running"] == 4, seconds=60, what="four allocations")
    events = status()["Events"]
    assert "against a target of 5" in events[0]["Message"]
    end = time.monotonic() + 12
    while time.monotonic() < end:
        found = status()
        assert (found["Desired"], len(found["Events"])) == (4, len(events)), found["Events"]
        time.sleep(0.3)
    state = cluster.alloc(first["ID"])["TaskStates"]["main"]
    assert (state["State"], state["Restarts"]) == ("running", 0)


def test_a_service_at_zero_answers_its_first_request_and_sleeps_again(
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
    wanted = group(
        shell("cd $NOMAD_ALLOC_DIR; exec python3 -m http.server $NOMAD_PORT_http"),
        count=0,
        Networks=[{"DynamicPorts": [{"Label": "http"}]}],
        Services=[service],
        Scaling={"Min": 0, "Max": 3, "Enabled": True, "Policy": policy},
        Update={"MinHealthyTime": SECOND // 2, "HealthCheck": "task_states"},
    )
    cluster.any_api.put("/v1/jobs", {"Job": job("zero", wanted)})

    def status() -> Json:
        found: Json = cluster.any_api.get("/v1/job/zero/scale")["TaskGroups"]["group"]
        return found

    def answers() -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=30) as answer:
                return bool(answer.status == 200)
        except urllib.error.URLError as error:
            # The node may not listen yet. Whoever is let in must get an answer.
            if not isinstance(error.reason, ConnectionRefusedError):
                raise
            return False

    until(answers, seconds=30, what="an answer")
    (event,) = status()["Events"]
    assert (
        event["Message"] == "autoscaler: 0 -> 1 because 1 connection is waiting for an allocation"
    )
    until(lambda: status()["Running"] == 0, seconds=40, what="the service to sleep")
    assert answers()
