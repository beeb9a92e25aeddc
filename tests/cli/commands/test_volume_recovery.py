"""What `volume recover` and `node drain` tell the user before they change anything."""

import time

import pytest

from tests.support.cli.faking import fake_agent, run, sequence

NODE = "4beac7ec-0000-4000-8000-000000000000"
VOLUME = {"ID": "v", "Name": "db", "Namespace": "default", "NodeID": NODE, "State": "unavailable"}
ROUTES = {
    "GET /v1/nodes": [{"ID": NODE}],
    "GET /v1/volumes": [VOLUME],
    "GET /v1/volume/host/v": VOLUME,
    f"PUT /v1/node/{NODE}/drain": {},
}


@pytest.mark.parametrize(("provided", "missing"), [("-yes", "-force"), ("-force", "-yes")])
def test_a_recovery_shows_the_backups_age_and_needs_both_confirmations(
    capsys, monkeypatch, provided, missing
):
    backup = {"ID": "4f2a9c1e", "Time": time.time_ns() - 7500 * 10**9}
    plan = {
        "Backup": backup,
        "WriterRisk": "it may run",
        "Jobs": [],
        "NodeName": "n",
        "Warnings": [],
    }
    with fake_agent({**ROUTES, "GET /v1/volume/host/v/recover": plan}, monkeypatch):
        status, out, err = run(capsys, "volume", "recover", provided, "db")
    assert "4f2a9c1e, started 2h" in out
    assert (status, f"rerun with {missing}" in err) == (1, True)


def test_a_rerun_follows_the_recovery_in_progress(capsys, monkeypatch):
    operation = {"ID": "o", "Kind": "recover", "NodeID": "n", "BackupID": "b", "Error": ""}
    states = [{**VOLUME, "Operation": {**operation, "Step": step}} for step in ("restore", "")]
    with fake_agent({**ROUTES, "GET /v1/volume/host/v": sequence(*states)}, monkeypatch):
        status, out, _ = run(capsys, "volume", "recover", "db")
    assert (status, out.startswith('Recovered volume "db"')) == (0, True)


@pytest.mark.parametrize("words", ["recover -yes db", "replica restore -yes db 4f2a"])
@pytest.mark.parametrize(
    ("end", "expected"),
    [({"Error": "the disk is full"}, "the disk is full"), ({"ID": "other"}, "another operation")],
)
def test_a_recovery_that_fails_is_not_reported_as_done(capsys, monkeypatch, words, end, expected):
    """The volume still has the record of an earlier recovery, which does not count either."""
    done = {"ID": "o", "Kind": "recover", "NodeID": "n", "BackupID": "", "Error": "", "Step": ""}
    plan = {"NodeID": "n", "NodeName": "n", "WriterRisk": "", "Jobs": [], "Warnings": []}
    states = [{**VOLUME, "Operation": done | change} for change in ({"ID": "earlier"}, end)]
    routes = {**ROUTES, "GET /v1/volume/host/v": sequence(*states)}
    for path in ("/v1/volume/host/v/recover", "/v1/volume/host/v/restore"):
        routes |= {
            f"GET {path}": plan | {"Replica": {"ID": "4f2a", "Time": 1}},
            f"PUT {path}": done,
        }
    with fake_agent(routes, monkeypatch):
        status, out, err = run(capsys, "volume", *words.split())
    assert (status, expected in err) == (1, True), err
    assert not any(word in out.lower() for word in ("recovered", "restored"))


@pytest.mark.parametrize("read_only", [False, True])
def test_a_drain_warns_about_the_writers_of_host_volumes(capsys, monkeypatch, read_only):
    request = {"Type": "host", "Source": "db", "ReadOnly": read_only}
    alloc = {
        "JobID": "postgres",
        "Namespace": "default",
        "TaskGroup": "g",
        "ClientStatus": "running",
        "DesiredStatus": "run",
        "Job": {"Type": "service", "TaskGroups": [{"Name": "g", "Volumes": {"v": request}}]},
    }
    with fake_agent({**ROUTES, f"GET /v1/node/{NODE}/allocations": [alloc]}, monkeypatch):
        status, _, err = run(capsys, "node", "drain", "-enable", "-detach", NODE)
    assert (status, '"postgres"' in err and "-move-volumes" in err) == (0, not read_only)


def test_a_drain_does_not_start_if_a_job_could_not_follow_its_volume(capsys, monkeypatch):
    plan = {"Warnings": ["the docker driver is unavailable"]}
    with fake_agent({**ROUTES, "GET /v1/volume/host/v/move": plan}, monkeypatch):
        status, out, err = run(capsys, "node", "drain", "-enable", "-move-volumes", NODE)
    assert (status, out, plan["Warnings"][0] in err) == (1, "", True)
