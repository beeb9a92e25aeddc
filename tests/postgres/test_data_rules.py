"""When a database's record is deleted, and when a copy of the primary becomes a member's data."""

import contextlib
from pathlib import Path
from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.postgres import lifecycle, record
from nomadpy.postgres.image.member import seed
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
