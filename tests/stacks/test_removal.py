"""Removing a stack never leaves secrets behind, or erases data that has no backup."""

import contextlib
from unittest.mock import Mock

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError
from nomadpy.stacks import apply
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.operations import removal
from nomadpy.stacks.operations.deletions import Deletion
from nomadpy.stacks.record import Record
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


def test_only_the_volumes_that_have_a_backup_are_erased(monkeypatch):
    erased, set_aside = [], []
    monkeypatch.setattr(removal, "delete_volume", lambda _, volume: erased.append(volume.id))
    monkeypatch.setattr(removal, "set_volume_aside", lambda _, volume: set_aside.append(volume.id))
    record = Record(volumes={"shop-db": ["saved", "unsaved"]})
    volumes = [{"ID": name, "Name": name} for name in ("saved", "unsaved", "foreign")]
    state = StackState("shop", "default", {}, volumes, record)
    removal.delete_volumes(Mock(), state, None, Deletion(0, record, backups={"saved": "b1"}))
    assert (erased, set_aside) == (["saved"], ["unsaved"])
