"""What `up` says about the databases that an application is attached to."""

import time
from types import SimpleNamespace

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.progress.stacks import show_protection
from tests.support.cli.faking import fake_agent
from tests.support.import_samples import imported


def summary(capsys, monkeypatch, backups, *, running=1, user="default/s-web"):
    stack = imported("compose", "services: {web: {image: i}}").stack
    stub = {
        "ID": "db",
        "Meta": {"nomadpy_postgres": "db-1"},
        "JobSummary": {"Summary": {"postgres": {"Running": running}}},
    }
    if isinstance(backups, dict):
        item = {"Kind": "database", "Namespace": "default", "ID": "db-1", **backups}
        backups = {"ClusterID": "c", "Policy": {}, "Items": [item], "Warnings": []}
    routes = {
        "GET /v1/jobs": [stub],
        "GET /v1/job/db": {"NetworkPolicy": {"AllowFrom": [user]}},
        "GET /v1/backup": backups,
    }
    plan = SimpleNamespace(
        state=SimpleNamespace(namespace="default"), checked=SimpleNamespace(stack=stack)
    )
    with fake_agent(routes, monkeypatch) as agent:
        show_protection(SimpleNamespace(client=Client(Settings(address=agent.address))), plan)
    return capsys.readouterr().out


def test_a_database_with_one_copy_is_reported_with_the_remedies(capsys, monkeypatch):
    line, scale, enable = summary(capsys, monkeypatch, {"Coverage": "none"}).splitlines()
    assert line == 'Data: database "db" is on one host only. No off-site backup.'
    assert (scale.endswith("db 3"), "backup enable" in enable) == (True, True)


@pytest.mark.parametrize(
    ("backups", "text"),
    [
        ({"BackupTime": time.time_ns() - 5 * 86400 * 10**9}, "Backed up 5 days ago"),
        ({"BackupTime": 1, "Error": "no route"}, "Its backups are failing"),
        ({"BackupTime": 1, "Test": {"Error": "bad page"}}, "Its last test restore failed"),
        ({}, "The first off-site backup is pending"),
        ({"Coverage": "own"}, "It has its own backup location"),
        ((403, "Permission denied"), "Its backups could not be checked"),
    ],
)
def test_only_backups_that_exist_are_reported(capsys, monkeypatch, backups, text):
    lines = summary(capsys, monkeypatch, backups, running=3).splitlines()
    assert lines[0] == f'Data: database "db" is on 3 hosts. {text}.'


def test_another_applications_database_is_left_out(capsys, monkeypatch):
    assert summary(capsys, monkeypatch, {}, user="default/other") == ""
