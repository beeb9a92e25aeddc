"""A private registry whose password is in a variable: a real cluster, daemon and registry."""

import json
from collections.abc import Iterator

import pytest

from nomadpy.demo.dockerd import Docker
from tests.support.agent.image_registry import Registry, registry
from tests.support.real_cluster import RealCluster, contained, group, job, real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

PASSWORD = "correct-horse"


@pytest.fixture(scope="module")
def cluster(docker: Docker) -> Iterator[RealCluster]:
    with real_cluster(docker, servers=1, clients=1) as running:
        yield running


@pytest.fixture
def images() -> Iterator[Registry]:
    with registry() as server:
        server.login = f"robot:{PASSWORD}"
        yield server


def test_a_task_pulls_with_the_credentials_of_its_jobs_variable(
    cluster: RealCluster, images: Registry
) -> None:
    api = cluster.any_api
    name = images.push("shop", "1", says="from the shop\n")
    task = contained(name, "cat /says; sleep 300")
    task["Config"]["auth"] = [{"variable": "nomad/jobs/shop"}]
    spec = job("shop", group(task))
    items = {"username": "robot", "password": PASSWORD}
    api.put("/v1/var/nomad/jobs/shop", {"Path": "nomad/jobs/shop", "Items": items})
    planned = api.put("/v1/job/shop/plan", {"Job": spec, "Diff": True})
    (alloc,) = cluster.run(spec)
    cluster.wait_log(alloc, "from the shop")
    details = cluster.alloc(alloc["ID"])
    messages = [event["DisplayMessage"] for event in details["TaskStates"]["main"]["Events"]]
    assert f"Downloading image {name}" in messages
    api_output = json.dumps([planned, api.get("/v1/job/shop"), details])
    logs = "".join(daemon.log_text() for daemon in (*cluster.servers, *cluster.clients))
    assert logs
    assert PASSWORD not in api_output + logs
    cluster.stop_job("shop")
