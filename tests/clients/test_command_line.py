"""Job lifecycle commands, run in sequence against a dev agent."""

import os
import subprocess
import sys

import pytest

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import SECOND, group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def typed(agent: ApiClient, line: str, *, status: int = 0) -> str:
    """What `nomadpy LINE` prints."""
    done = subprocess.run(
        [sys.executable, "-m", "nomadpy", *line.split()],
        env={**os.environ, "NOMAD_ADDR": f"http://{agent.address}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == status, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def test_an_action_runs_in_its_task_with_its_environment(dev_agent: ApiClient) -> None:
    greet = {"Name": "greet", "Command": "/bin/sh", "Args": ["-c", "echo hello $WHOM; exit 3"]}
    task = shell("exec sleep 600", Actions=[greet], Env={"WHOM": "world"})
    dev_agent.put("/v1/jobs", {"Job": job("polite", group(task))})

    def running() -> bool:
        allocs = dev_agent.get("/v1/job/polite/allocations")
        return [a["ClientStatus"] for a in allocs] == ["running"]

    until(running, seconds=30, what="the task")
    assert typed(dev_agent, "job action -job polite greet", status=3) == "hello world\n"
    assert "Available actions: greet in task main" in typed(
        dev_agent, "job action -job polite dance", status=1
    )
    typed(dev_agent, "job stop -purge polite")


def test_a_job_is_tagged_scaled_stopped_and_started_again(dev_agent: ApiClient) -> None:
    task_group = group(shell("exec sleep 600"))
    task_group["Scaling"] = {"Min": 1, "Max": 3, "Enabled": True}
    update = {"MaxParallel": 1, "Canary": 1, "MinHealthyTime": SECOND // 10}
    source = {"Source": "# the file", "Format": "hcl2"}
    body = {"Job": job("shop", task_group, Update=update), "Submission": source}
    dev_agent.put("/v1/jobs", body)
    typed(dev_agent, "job tag apply -name first -version 0 shop")
    assert "first" in typed(dev_agent, "job history shop")
    typed(dev_agent, "job tag unset -name first shop")
    assert "first" not in typed(dev_agent, "job history shop")

    (policy,) = dev_agent.get("/v1/scaling/policies", job="shop")
    assert policy["ID"][:8] in typed(dev_agent, "scaling policy list -job shop")
    assert "Max     = 3" in typed(dev_agent, f"scaling policy info {policy['ID'][:6]}")
    assert typed(dev_agent, "job scaling-events shop") == "No events found\n"
    until(
        lambda: dev_agent.get("/v1/job/shop/deployment")["Status"] == "successful",
        seconds=30,
        what="the deployment",
    )
    typed(dev_agent, "job scale -detach shop 2")
    assert "submitted using the command line" in typed(dev_agent, "job scaling-events shop")

    assert "is not stopped" in typed(dev_agent, "job start shop", status=1)
    typed(dev_agent, "job stop shop")
    typed(dev_agent, "job start -detach shop")
    assert dev_agent.get("/v1/job/shop")["Stop"] is False
    assert typed(dev_agent, "job inspect -hcl shop") == "# the file\n"
    typed(dev_agent, "job stop -purge shop")


def test_canaries_are_promoted_by_the_name_of_the_job(dev_agent: ApiClient) -> None:
    update = {"MaxParallel": 1, "Canary": 1, "MinHealthyTime": SECOND // 10}

    def run(seconds: int) -> None:
        job_spec = job("bird", group(shell(f"exec sleep {seconds}")), Update=update)
        dev_agent.put("/v1/jobs", {"Job": job_spec})

    def deployment(status: str, healthy: int) -> bool:
        latest = dev_agent.get("/v1/job/bird/deployment")
        state = latest["TaskGroups"]["group"] if latest else {}
        return bool(latest) and (latest["Status"], state["HealthyAllocs"]) == (status, healthy)

    run(600)
    until(lambda: deployment("successful", 1), seconds=30, what="the first version")
    run(601)
    until(lambda: deployment("running", 1), seconds=30, what="a healthy canary")
    typed(dev_agent, "job promote bird")
    assert typed(dev_agent, "job deployments bird").count(" completed ") == 2
    assert typed(dev_agent, "job deployments -latest bird").count(" completed ") == 1
    typed(dev_agent, "job stop -purge bird")
