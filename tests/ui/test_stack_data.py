"""What an application's page reports about its data. Whatever is missing or unknown must not be good."""

import contextlib

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.views import view
from nomadpy.models.cluster.backups import BackupItem, RestoreTest
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.volume_replica import ReplicationStatus
from nomadpy.ui_worker.stack_data import backup_checks, read_stack_data, replica_check
from tests.support.cli.faking import fake_agent

PASSED = RestoreTest(time=5, passed_time=5)
COPY = {"node_name": "h2", "time": 7}
DENIED = (403, "Permission denied")
GROUP = {
    "Volumes": {"v": {"Type": "host", "Source": "files"}},
    "Tasks": [{"Name": "t", "VolumeMounts": [{"Volume": "v", "Destination": "/files"}]}],
}
VOLUME = {"ID": "v1", "Name": "files", "Namespace": "shop", "LastBackupTime": 3}
DATABASE = {"Meta": {"nomadpy_postgres": "pg-1"}, "NetworkPolicy": {"AllowFrom": ["shop/web"]}}
BACKED_UP = {"Namespace": "shop", "Status": "ok", "BackupTime": 3, "Test": {"PassedTime": 5}}
ROUTES = {
    "GET /v1/volumes": [VOLUME],
    "GET /v1/volume/host/v1": VOLUME,
    "GET /v1/volume/host/v1/replication": {"State": "current", "NodeName": "h2", "Time": 7},
    "GET /v1/jobs": [{"ID": name, "Meta": DATABASE["Meta"]} for name in ("pg", "other")],
    "GET /v1/job/pg": DATABASE,
    "GET /v1/job/other": DATABASE | {"NetworkPolicy": {"AllowFrom": ["blog/web"]}},
    "GET /v1/backup": {
        "Items": [
            BACKED_UP | {"Kind": "volume", "ID": "v1"},
            BACKED_UP | {"Kind": "database", "ID": "pg-1"},
        ]
    },
}


def read(monkeypatch, *denied):
    with (
        fake_agent(ROUTES | dict.fromkeys(denied, DENIED), monkeypatch) as agent,
        contextlib.closing(Client(Settings(agent.address, "", "shop", ""))) as client,
    ):
        return read_stack_data(client, "shop", [view(Job, {"ID": "web", "TaskGroups": [GROUP]})])


def tones(data):
    return {store.name: (store.backup.tone, store.restore.tone) for store in data.stores}


def test_volumes_and_attached_databases_have_their_backups(monkeypatch):
    data = read(monkeypatch)
    assert (tones(data), data.unchecked) == (dict.fromkeys(("pg", "files"), ("good", "good")), [])
    assert data.stores[1].replica.time == 7


def test_backups_are_unknown_to_a_token_that_cannot_read_their_status(monkeypatch):
    data = read(monkeypatch, "GET /v1/backup")
    assert set(tones(data).values()) == {("unknown", "unknown")}
    assert data.stores[1].backup.time == 3


@pytest.mark.parametrize(
    ("route", "what", "rest"),
    [("GET /v1/volumes", "volumes", "pg"), ("GET /v1/jobs", "databases", "files")],
)
def test_a_denied_list_does_not_look_empty(monkeypatch, route, what, rest):
    data = read(monkeypatch, route)
    assert list(tones(data)) == [rest]
    assert data.unchecked[0].startswith(f"Could not check its {what}: ")


@pytest.mark.parametrize(
    ("replica", "tone", "time"),
    [
        (ReplicationStatus(state="current", **COPY), "good", 7),
        (ReplicationStatus(state="current", problem="Its node is down", **COPY), "warning", 7),
        (ReplicationStatus(state="behind", **COPY), "warning", 7),
        (ReplicationStatus(state="off", **COPY), "warning", 0),
        (ReplicationStatus(state="pending"), "progress", 0),
        (ReplicationStatus(state="pending", is_stalled=True), "warning", 0),
    ],
)
def test_only_a_current_replica_without_a_problem_is_good(replica, tone, time):
    check = replica_check(replica)
    assert (check.tone, check.time) == (tone, time)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"coverage": "none", "backup_time": 3, "test": PASSED}, ("warning", "warning")),
        ({"status": "pending", "detail": "Waiting"}, ("progress", "progress")),
        ({"status": "untested", "backup_time": 3}, ("good", "warning")),
        ({"status": "untested", "detail": "See its status"}, ("unknown", "warning")),
        ({"error": "overdue", "backup_time": 3, "test": PASSED}, ("bad", "good")),
        ({"backup_time": 3, "test": RestoreTest(passed_time=1, error="x")}, ("good", "bad")),
        ({"backup_time": 3, "detail": "Not a point in time", "test": PASSED}, ("warning", "good")),
    ],
)
def test_a_backup_and_its_test_restore_are_judged_separately(fields, expected):
    checks = backup_checks(BackupItem(kind="volume", **fields))
    assert tuple(check.tone for check in checks) == expected
