"""When a database's record is deleted, a copy becomes a member's data, and a primary counts as cut off."""

import contextlib
from pathlib import Path
from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.postgres import lifecycle, record
from nomadpy.postgres.image.member import monitor, seed
from nomadpy.postgres.image.member.local import MemberError


@pytest.mark.parametrize(
    ("data", "errors", "is_deleted"),
    [(False, [], False), (True, ["node is down"], False), (True, [], True)],
)
def test_the_record_with_the_passwords_is_deleted_only_with_all_of_the_data(
    monkeypatch, data, errors, is_deleted
):
    client, database = Mock(), record.new("db", "default")
    database.state, database.index = "ready", 7
    delete_volumes = Mock(return_value=errors)
    monkeypatch.setattr(lifecycle, "_delete_volumes", delete_volumes)
    monkeypatch.setattr(lifecycle, "_remove_job", Mock())
    monkeypatch.setattr(lifecycle, "transact", Mock())
    monkeypatch.setattr(lifecycle.control, "hint", Mock())
    monkeypatch.setattr(lifecycle.volumes, "named", lambda *_: ["first", "second"])
    monkeypatch.setattr(record, "save", Mock())
    with pytest.raises(CliError, match="volumes remain") if errors else contextlib.nullcontext():
        lifecycle.delete(client, database, data=data, force=False)
    assert delete_volumes.called == data
    deletion = ("/v1/var/nomad/jobs/db/postgres", {"cas": 7})
    deleted = [call.args for call in client.delete.call_args_list]
    assert deleted == ([deletion] if is_deleted else [])


@pytest.mark.parametrize("failing_step", [None, "copy", "start", "stop"])
def test_a_clone_is_published_only_after_it_has_run_as_a_standby(
    tmp_path, monkeypatch, failing_step
):
    staging, data = tmp_path / "staging", tmp_path / "data"

    def run(program, *arguments):
        step = "copy" if program == "pg_basebackup" else arguments[-1]
        staging.mkdir(exist_ok=True)
        if step == failing_step:
            raise MemberError(f"{step} failed")
        if step == "start":
            assert (staging / "standby.signal").exists()
            (staging / "postmaster.opts").touch()

    monkeypatch.setattr(seed, "run", run)
    monkeypatch.setattr(seed, "STAGING", staging)
    monkeypatch.setattr(seed, "publish_staging", lambda: staging.rename(data))
    monkeypatch.setattr(seed.private_server, "options", lambda *_: [])
    with pytest.raises(MemberError) if failing_step else contextlib.nullcontext():
        seed.clone("host=primary")
    files = sorted(path.relative_to(tmp_path) for path in tmp_path.rglob("*"))
    assert files == ([] if failing_step else [Path("data"), Path("data/standby.signal")])


@pytest.mark.parametrize(
    ("silent_s", "replica_sees", "reconnects", "expected"),
    [
        pytest.param(20, ["replica"], False, True, id="lock expired"),
        pytest.param(10, ["replica"], False, False, id="short outage"),
        pytest.param(20, ["primary", "replica"], False, False, id="still a member"),
        pytest.param(20, [], False, False, id="servers are down for both"),
        pytest.param(20, ["replica"], True, False, id="replica reconnected first"),
    ],
)
def test_a_primary_is_cut_off_only_if_its_replica_sees_a_cluster_without_it(
    monkeypatch, silent_s, replica_sees, reconnects, expected
):
    now_s = 1000
    replica = {"application_name": "replica", "sync_state": "sync"}
    patroni = {"dcs_last_seen": now_s - silent_s, "replication": [replica]}
    responses = {
        "/failsafe": {"replica": "http://replica:8008/patroni"},
        "/cluster": {"members": [{"name": name} for name in replica_sees]},
        "/patroni": {"dcs_last_seen": now_s} if reconnects else patroni,
    }
    monkeypatch.setattr(monitor, "get", lambda path, *_: responses[path])
    monkeypatch.setattr(monitor, "time", Mock(time=lambda: now_s))
    assert monitor.Monitor._is_cut_off(Mock(_name="primary"), patroni) == expected
