"""Commands that take a job reach its warm workers."""

import contextlib

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.api_client.settings import Settings
from nomadpy.models.access.variable import Variable
from nomadpy.postgres import access
from tests.support.cli.faking import fake_agent

POOL = {
    "ID": "report/workers",
    "ParentID": "report",
    "Type": "service",
    "RunPolicy": {"Workers": {"Min": 1}},
}
WORKER = {"ID": "0123456789", "ClientStatus": "running", "CreateIndex": 5}


@contextlib.contextmanager
def client_with(pool, monkeypatch):
    routes = {
        "GET /v1/job/report/allocations": [],
        "GET /v1/job/report%2Fworkers": pool,
        "GET /v1/job/report%2Fworkers/allocations": [WORKER],
    }
    with (
        fake_agent(routes, monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address))) as client,
    ):
        yield client


@pytest.mark.parametrize(
    ("pool", "instances"),
    [(POOL, [WORKER]), ({"ID": "report/workers", "Type": "service"}, [])],
    ids=["a pool", "a job with the name of a pool"],
)
def test_the_instances_of_a_job_are_its_workers(monkeypatch, pool, instances):
    with client_with(pool, monkeypatch) as client:
        assert job_instances(client, "report") == instances


def test_a_rotation_waits_for_a_worker_that_has_the_old_password(monkeypatch):
    variables = {"report": Variable(modify_index=9, modify_time=1)}
    with client_with(POOL, monkeypatch) as client:
        obstacle = access._obstacle(client, None, "app", variables)
    assert obstacle == 'job "report" has not restarted with the new password (allocation 01234567)'
