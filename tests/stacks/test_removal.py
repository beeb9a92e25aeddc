"""Removing a job whose secrets cannot be deleted."""

import contextlib

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError
from nomadpy.stacks import apply
from tests.support.cli.faking import fake_agent


@pytest.mark.parametrize(("code", "is_purged"), [(403, True), (500, False)])
def test_a_job_is_kept_only_if_a_rerun_could_delete_its_secrets(monkeypatch, code, is_purged):
    monkeypatch.setattr(apply, "_imported_variables", lambda *_: ["key"])
    routes = {"DELETE /v1/job/a": {}, "DELETE /v1/var/key": (code, "no")}
    with (
        fake_agent(routes, monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address))) as client,
        pytest.raises(ApiError),
    ):
        apply.remove(client, [{"ID": "a", "Namespace": "default"}], print)
    assert any("purge" in query for query, _ in agent.requests_to("DELETE /v1/job/a")) == is_purged
