"""Break what a success message vouches for, and see that the command reports it."""

import re
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster import status as cluster_status
from nomadpy.cli.progress.restore_report import check_complete, print_parts
from nomadpy.models.stacks.history import DEPLOYED, FAILED, JobRelease, Release, digest
from nomadpy.postgres import control, operations
from nomadpy.restore import application, jobs
from nomadpy.restore.journal import Part
from nomadpy.stacks.history import History
from nomadpy.stacks.release import Deployer
from tests.cli.commands.cluster.test_restore import snapshot_without_a_ca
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


def poll_twice(_seconds=0):
    """Stand in for `poll`, so that a wait ends without sleeping."""
    return range(2)


@pytest.mark.parametrize("has_failed", [False, True])
def test_cluster_status_gives_no_all_clear_while_a_server_has_failed(has_failed):
    call = SimpleNamespace(client=SimpleNamespace(get=lambda *_, **__: []))
    assert (cluster_status._alerts(call, has_failed_server=has_failed) == "No alerts") != has_failed


@pytest.mark.parametrize("state", ["healthy", "degraded"])
def test_a_database_whose_checks_keep_failing_gets_a_warning(monkeypatch, state):
    monkeypatch.setattr(control, "poll", poll_twice)
    routes = {"GET /v1/job/db/health": {"State": state, "Reason": "a check fails"}}
    with fake_agent(routes, monkeypatch) as agent:
        client = Client(Settings(address=agent.address))
        monkeypatch.setattr(client, "warn", warn := Mock())
        control._wait_for_checks(client, "db")
    assert ("not healthy yet: a check fails" in str(warn.call_args)) == (state != "healthy")


def test_a_database_is_not_backed_up_if_the_backup_command_fails(monkeypatch):
    monkeypatch.setattr(control, "require_backups", Mock())
    monkeypatch.setattr(control, "primary", lambda *_: Mock(node="h1"))
    client = Mock()
    with pytest.raises(CliError, match="The backup failed on node h1"):
        operations.back_up(client, Mock(), lambda *_: 1)
    client.report.assert_not_called()
    operations.back_up(client, Mock(), lambda *_: 0)
    assert "Backed up" in client.report.call_args[0][0]


@pytest.mark.parametrize(("damaged", "reply"), [(False, 200), (False, 500), (True, 200)])
def test_a_snapshot_is_restored_only_if_it_is_intact_and_accepted(
    capsys, monkeypatch, tmp_path, damaged, reply
):
    file = tmp_path / "backup.snap"
    file.write_bytes(snapshot_without_a_ca()[: 100 if damaged else None])
    upload = Mock(return_value=SimpleNamespace(status=reply, body=b"", headers={}))
    monkeypatch.setattr(Client, "raw", upload)
    monkeypatch.setattr("nomadpy.cli.commands.operator.snapshot.restore_warning", lambda *_: "")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    status, out, err = run(capsys, "operator", "snapshot", "restore", str(file))
    works = not damaged and reply == 200
    assert (status == 0, "Snapshot Restored" in out, "are undone" in err) == (works,) * 3
    assert upload.called != damaged


@pytest.mark.parametrize("status", ["", "failure", "pending"])
def test_a_service_instance_is_ok_only_if_its_checks_pass(capsys, monkeypatch, status):
    row = {"ID": "i", "ServiceName": "web", "Namespace": "default", "JobID": "web", "Tags": []}
    row |= {"Address": "10.0.0.1", "Port": 80, "NodeID": "n", "AllocID": "a", "Status": status}
    listed = [{"Namespace": "default", "Services": [{"ServiceName": "web", "Tags": []}]}]
    with fake_agent({"GET /v1/services": listed, "GET /v1/service/web": [row]}, monkeypatch):
        _, out, _ = run(capsys, "service", "info", "web")
    assert out.split()[-1] == (status or "ok")


@pytest.mark.parametrize(
    ("latest", "expected"),
    [
        ({"Priority": 1, "Stable": True}, "Every service of release 1 is back"),
        ({"Priority": 1}, "The return to release 1 has not finished"),
        ({"Priority": 2}, "The failed changes are still in place"),
    ],
)
def test_services_are_back_on_a_release_only_once_the_revert_has_finished(latest, expected):
    base = {"ID": "web", "Type": "service", "TaskGroups": [{"Update": {"MaxParallel": 1}}]}
    specs = [{"Priority": 1, "Stable": True}, {"Priority": 2}, latest]
    versions = [
        base | spec | {"Version": n, "JobModifyIndex": n + 1} for n, spec in enumerate(specs)
    ]
    releases = [
        Release(n + 1, 0, status, "", {"web": JobRelease(n + 1, digest(versions[n]))})
        for n, status in enumerate((DEPLOYED, FAILED))
    ]
    plan = Mock(state=SimpleNamespace(name="shop", namespace="default", can_record=True))
    deployer = Deployer(Mock(settings=Settings()), plan)
    assert expected in deployer.recovery_advice(History(releases, {"web": versions[::-1]}))


@pytest.mark.parametrize(
    ("step", "error", "expected"),
    [
        ("_stop", KeyboardInterrupt(), "its data is unchanged. Rerun"),
        ("_replace_data", KeyboardInterrupt(), "may be partly restored. Rerun .* to undo it"),
        ("_replace_data", CliError("no space"), "may be partly restored. Rerun .* to undo it"),
    ],
)
def test_an_interrupted_restore_says_how_and_by_when_to_continue(
    monkeypatch, step, error, expected
):
    progress = application.Progress(1, [Part("volume", "default", "data")])

    def fail(*_):
        if step == "_replace_data":
            progress.is_changing, progress.undo_ns = True, 10**18
        raise error

    for name in ("_save", "_stop", "_save_current_data", "_start"):
        monkeypatch.setattr(application, name, Mock())
    monkeypatch.setattr(application, step, fail)
    client = Mock()
    with pytest.raises(type(error)) as caught:
        application.apply(client, application.ApplicationPlan("shop", progress, {}, []), Mock())
    message = str(caught.value) or client.warn.call_args[0][0]
    assert re.search(f'"shop" stays stopped.*{expected}', message)
    application._start.assert_not_called()
