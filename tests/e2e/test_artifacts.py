"""Artifacts on a real agent, verified through the node's files and a web server's request log."""

import hashlib
from collections.abc import Iterator

import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import (
    Json,
    RealCluster,
    group,
    job,
    real_cluster,
    shell,
)
from tests.support.safeguards import lifted
from tests.support.web_files import WebFiles, serving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    with real_cluster(servers=1, clients=1, client_extra=lifted("artifacts.deny")) as running:
        yield running


@pytest.fixture
def web() -> Iterator[WebFiles]:
    with serving() as running:
        yield running


def task_with_artifacts(script: str, *artifacts: Json) -> Json:
    return {**shell(script), "Artifacts": list(artifacts)}


def test_a_task_starts_with_its_files_and_a_restart_leaves_them_alone(
    cluster: RealCluster, web: WebFiles
) -> None:
    web.files["/tool"] = b"#!/bin/sh\necho started >> ${0}.log\nexec sleep 600\n"
    source = {
        "GetterSource": f"{web.base}/${{NOMAD_META_what}}",
        "GetterOptions": {"checksum": "sha256:" + hashlib.sha256(web.files["/tool"]).hexdigest()},
    }
    task = {**task_with_artifacts("exec local/tool", source), "Meta": {"what": "tool"}}
    (alloc,) = cluster.run(job("fetches", group(task)))
    log = cluster.shared(alloc).parent / "main/local/tool.log"
    until(lambda: log.exists() and log.read_text() == "started\n", seconds=10, what="its start")
    cluster.any_api.put(f"/v1/client/allocation/{alloc['ID']}/restart", {})
    until(lambda: log.read_text() == "started\n" * 2, seconds=20, what="its second start")
    assert [path for path, _ in web.requests] == ["/tool"]
    kinds = [e["Type"] for e in cluster.alloc(alloc["ID"])["TaskStates"]["main"]["Events"]]
    assert kinds.count("Downloading Artifacts") == 1


def test_a_task_without_its_file_fails_and_explains_why(
    cluster: RealCluster, web: WebFiles
) -> None:
    no_retries = {
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        "RestartPolicy": {"Attempts": 0, "Interval": 600_000_000_000, "Mode": "fail"},
    }
    task = task_with_artifacts("sleep 600", {"GetterSource": f"{web.base}/missing?token=secret"})
    job_spec = job("misses", group(task, **no_retries))
    cluster.any_api.put("/v1/jobs", {"Job": job_spec})
    (alloc,) = cluster.wait_allocs("misses", "failed", 1)
    events = cluster.alloc(alloc["ID"])["TaskStates"]["main"]["Events"]
    messages = "\n".join(event["DisplayMessage"] for event in events)
    assert f"{web.base}/missing: the server returned 404" in messages
    assert "secret" not in messages
