"""Break what a success message vouches for, and see that the command reports it."""

from types import SimpleNamespace

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster import status as cluster_status
from nomadpy.cli.progress.restore_report import check_complete, print_parts
from nomadpy.postgres import control
from nomadpy.restore import jobs
from nomadpy.restore.journal import Part
from tests.support.cli.faking import fake_agent, run, sequence

VOLUME = {"ID": "v", "Name": "db", "Namespace": "default", "NodeID": "n", "State": "ready"}
OPERATION = {"ID": "o", "Kind": "recover", "NodeID": "n", "BackupID": "b", "Step": "", "Error": ""}


def test_a_recovery_that_fails_is_not_reported_as_recovered(capsys, monkeypatch):
    changes = ({"Step": "restore"}, {"Error": "the backup is damaged"})
    states = sequence(*(VOLUME | {"Operation": OPERATION | change} for change in changes))
    with fake_agent({"GET /v1/volumes": [VOLUME], "GET /v1/volume/host/v": states}, monkeypatch):
        status, out, err = run(capsys, "volume", "recover", "db")
    assert (status, "Recovered" in out, "the backup is damaged" in err) == (1, False, True)


@pytest.mark.parametrize("state", ["ready", "unavailable"])
def test_a_recovered_volume_is_not_ready_once_its_new_node_is_down(capsys, monkeypatch, state):
    volume = VOLUME | {"State": state, "Operation": OPERATION | {"EndTime": 1}}
    with fake_agent({"GET /v1/volumes": [volume], "GET /v1/volume/host/v": volume}, monkeypatch):
        _, out, _ = run(capsys, "volume", "recover", "db")
    assert ("is ready on node" in out) == (state == "ready")


@pytest.mark.parametrize(
    ("error", "delivered", "expected"),
    [("", 1, "ok"), ("", 0, "untested"), ("HTTP 410", 1, "failing: HTTP 410")],
)
def test_a_channel_is_ok_only_if_its_last_message_arrived(
    capsys, monkeypatch, error, delivered, expected
):
    channel = {"Name": "ops", "Namespace": "*", "Type": "webhook", "MinSeverity": "warning"}
    channel |= {"Error": error, "LastDeliveryTime": delivered}
    with fake_agent({"GET /v1/alerts/channels": [channel]}, monkeypatch):
        _, out, _ = run(capsys, "alerts", "channel", "list")
    assert out.rstrip().endswith(expected)


def test_a_server_that_joins_nobody_does_not_report_success(capsys, monkeypatch):
    reply = {"num_joined": 0, "error": "connection refused"}
    with fake_agent({"PUT /v1/agent/join": reply}, monkeypatch):
        status, out, err = run(capsys, "server", "join", "s2")
    assert (status, out, "connection refused" in err) == (1, "", True)


def test_a_blocked_step_fails_the_network_check(capsys, monkeypatch):
    step = {"Name": "policy", "Passed": False, "Detail": "denied"}
    path = {"Allowed": False, "Source": "web", "Destination": "db", "Steps": [step]}
    with fake_agent({"GET /v1/network/check": {"Allowed": False, "Paths": [path]}}, monkeypatch):
        status, out, _ = run(capsys, "network", "check", "web", "db")
    assert (status, out.split()[-3:]) == (2, ["policy", "blocked", "denied"])


def test_a_restore_is_incomplete_while_a_job_does_not_work(capsys, monkeypatch):
    monkeypatch.setattr(jobs, "poll", poll_twice)
    parts = [Part("job", "default", "web"), Part("job", "default", "worker")]
    routes = {
        "GET /v1/job/web/health": {"State": "healthy"},
        "GET /v1/job/worker/health": {"State": "failing", "Reason": "exit code 1"},
    }
    with fake_agent(routes, monkeypatch) as agent:
        jobs.wait_until_healthy(Client(Settings(address=agent.address)), parts)
    print_parts(parts)
    assert capsys.readouterr().out.split()[-1] == "FAILED"
    with pytest.raises(CliError, match=r"Incomplete:\n  job default/worker: It is failing: exit"):
        check_complete(parts, "Incomplete:")


@pytest.mark.parametrize(
    ("role", "problems", "count", "reason"),
    [
        ("replica", {}, 1, "no primary"),
        ("primary", {}, 3, "1 of 3 members"),
        ("primary", {"replicas": "a replica lags"}, 1, "a replica lags"),
        ("primary", {"backups": "access denied"}, 1, "cannot be backed up: access denied"),
    ],
)
def test_a_database_is_not_ready_without_its_primary_replicas_and_backups(
    monkeypatch, role, problems, count, reason
):
    member = SimpleNamespace(
        role=role, state="running", problems=problems, node="h1", alloc_id="a", backup_revision=1
    )
    database = SimpleNamespace(
        name="db", state="ready", members=count, backup="s3://bucket", backup_revision=1
    )
    monkeypatch.setattr(control, "poll", poll_twice)
    monkeypatch.setattr(control.members, "read", lambda *_: [member])
    routes = {"GET /v1/job/db": {"ID": "db"}, "GET /v1/job/db/health": {"State": "healthy"}}
    with fake_agent(routes, monkeypatch) as agent, pytest.raises(CliError, match=reason):
        control.wait_until_ready(Client(Settings(address=agent.address)), database, backups=True)


def poll_twice(_seconds):
    """Stand in for `poll`, so that a wait ends without sleeping."""
    return range(2)


@pytest.mark.parametrize("has_failed", [False, True])
def test_cluster_status_gives_no_all_clear_while_a_server_has_failed(has_failed):
    call = SimpleNamespace(client=SimpleNamespace(get=lambda *_, **__: []))
    assert (cluster_status._alerts(call, has_failed_server=has_failed) == "No alerts") != has_failed
