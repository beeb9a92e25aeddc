"""`operator snapshot state` and `redact`: what they show, and that no key material is left."""

import base64
import hashlib
import json
from pathlib import Path
from typing import Any

import pytest

from nomadpy.feature_state.auth_methods import ACLAuthMethodUpsert
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.models.access.acl import OneTimeToken, Token
from nomadpy.models.access.auth_method import (
    AssertionKey,
    AuthMethod,
    AuthMethodConfig,
    ClientAssertion,
)
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import Node
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.keys import create_root_key
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive, persist
from tests.support.cli.faking import run


def root_key() -> RootKey:
    return create_root_key("global", SeededEntropy("k"), SystemClock())


@pytest.fixture(scope="module")
def key() -> RootKey:
    return root_key()


def saved(directory: Path, key: RootKey, *extra_args: commands.Command) -> Path:
    store = StateStore(SCHEMA)
    machine = StateMachine(store)
    for number, name in enumerate(("web", "db"), 1):
        group = TaskGroup(name="group", count=1)
        job = Job(
            id=name,
            name=name,
            namespace="default",
            type="service",
            node_pool="default",
            task_groups=[group],
            meta={"n": "1"},
        )
        entry = commands.Entry(command=commands.JobRegister(job=job))
        machine.apply(number, encode_entry(entry))
    machine.apply(3, encode_entry(commands.Entry(command=commands.RootKeyUpsert(key=key))))
    for number, command in enumerate(extra_args, 4):
        machine.apply(number, encode_entry(commands.Entry(command=command)))
    path = directory / "state.snap"
    with path.open("wb") as file:
        meta = archive.Meta(id="2-3-0", index=3 + len(extra_args), term=2, by="s1.global")
        archive.write(file, meta, persist.write(store.snapshot()))
    return path


def printed_tables(capsys: pytest.CaptureFixture[str], *words: str) -> dict[str, Any]:
    status, out, err = run(capsys, "operator", "snapshot", "state", *words)
    assert status == 0, err
    tables: dict[str, Any] = json.loads(out)
    return tables


def test_state_prints_rows_by_table_without_key_material(
    tmp_path: Path, key: RootKey, capsys: pytest.CaptureFixture[str]
) -> None:
    tables = printed_tables(capsys, str(saved(tmp_path, key)))
    assert tables["Index"] == 3
    assert [job["ID"] for job in tables["Jobs"]] == ["db", "web"]
    assert tables["Nodes"] == []
    assert tables["RootKeys"][0]["key_id"] == key.key_id
    text = json.dumps(tables)
    for secret in (key.signing_key_pem, key.ca_key_pem):
        assert secret
        assert base64.b64encode(secret).decode() not in text


def test_state_shows_only_rows_that_match_the_filter(
    tmp_path: Path, key: RootKey, capsys: pytest.CaptureFixture[str]
) -> None:
    path = str(saved(tmp_path, key))
    tables = printed_tables(capsys, "-filter", 'ID == "web"', path)
    assert [job["ID"] for job in tables["Jobs"]] == ["web"]
    assert tables["RootKeys"] == []
    status, _, err = run(capsys, "operator", "snapshot", "state", "-filter", "ID ==", path)
    assert status == 1
    assert "-filter" in err


@pytest.mark.parametrize("wrapped", [False, True])
def test_redact_removes_only_key_material(
    tmp_path: Path, key: RootKey, wrapped: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    held = Keyring().wrap(key, SeededEntropy("w")) if wrapped else key
    path = saved(tmp_path, held)
    secrets = [s for s in (held.signing_key_pem, held.ca_key_pem, held.data_key) if s]
    if held.wrapped is not None:
        secrets += [held.wrapped.data, held.wrapped.kek]
    assert any(secret in _state(path) for secret in secrets)
    assert run(capsys, "operator", "snapshot", "redact", str(path))[0] == 0
    assert path.stat().st_mode & 0o777 == 0o600
    assert [p.name for p in tmp_path.iterdir()] == ["state.snap"]
    left = _state(path)
    assert not any(secret in left for secret in secrets)
    with path.open("rb") as file:
        contents = archive.read(file, SCHEMA)
    assert contents.redacted
    assert contents.sha256 == hashlib.sha256(left).hexdigest()
    snapshot = archive.state_of(contents)
    assert [job.id for job in snapshot.jobs(None)] == ["db", "web"]
    assert [k.key_id for k in snapshot.root_keys()] == [key.key_id]
    assert contents.meta.id == "2-3-0"


def test_cluster_credentials_are_hidden_and_redacted(
    tmp_path: Path, key: RootKey, capsys: pytest.CaptureFixture[str]
) -> None:
    secrets = [f"hidden-{number}" for number in range(5)]
    proof = ClientAssertion(private_key=AssertionKey(pem_key=secrets[4]))
    config = AuthMethodConfig(oidc_client_secret=secrets[3], oidc_client_assertion=proof)
    path = saved(
        tmp_path,
        key,
        commands.ACLTokenUpsert(tokens=[Token(accessor_id="t1", secret_id=secrets[0])]),
        commands.OneTimeTokenUpsert(
            token=OneTimeToken(one_time_secret_id=secrets[1], accessor_id="t1", expires_ns=9)
        ),
        commands.NodeRegister(node=Node(id="n1", secret_id=secrets[2])),
        ACLAuthMethodUpsert(methods=[AuthMethod(name="m1", config=config)]),
    )
    assert [secret for secret in secrets if secret.encode() not in _state(path)] == []
    tables = printed_tables(capsys, str(path))
    assert [row["accessor_id"] for row in tables["ACLTokens"]] == ["t1"]
    assert "hidden" not in json.dumps(tables)
    assert run(capsys, "operator", "snapshot", "redact", str(path))[0] == 0
    assert b"hidden" not in _state(path)


def _state(path: Path) -> bytes:
    with path.open("rb") as file, archive.read(file, SCHEMA).state as state:
        return state.read()


@pytest.mark.parametrize("command", ["state", "redact"])
def test_an_invalid_snapshot_is_left_unchanged(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "other"
    path.write_bytes(b"something else")
    status, _, err = run(capsys, "operator", "snapshot", command, str(path))
    assert status == 1
    assert "not a snapshot" in err
    assert path.read_bytes() == b"something else"
