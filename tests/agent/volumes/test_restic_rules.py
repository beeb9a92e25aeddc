"""How a repository responds to restic's errors. test_restic_failures.py runs the real restic."""

import asyncio
import contextlib
from unittest.mock import AsyncMock

import pytest

from nomadpy.agent.volumes.backups import restic
from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.config.integrations.restic import VolumeBackupsBlock

LOCKED = "repository is already locked exclusively"
FULL = "unable to create lock in backend"
DAMAGED = "pack not found"


@pytest.fixture
def repository(tmp_path):
    environment = {"RESTIC_PASSWORD": "the-secret", "RETRIES": "3"}
    block = VolumeBackupsBlock(repository=str(tmp_path), environment=environment)
    return restic.Repository(block, tmp_path / "cache", "default", "data")


def test_an_error_contains_no_credentials(repository, monkeypatch):
    error = BackupError("3 attempts with the-secret at rest:https://user:pw@host/ failed")
    monkeypatch.setattr(restic.shutil, "which", lambda name: name)
    monkeypatch.setattr(restic, "_run", AsyncMock(side_effect=error))
    with pytest.raises(BackupError) as caught:
        asyncio.run(repository.prune())
    expected = "3 attempts with <redacted> at rest:https://<redacted>@host/ failed"
    assert caught.value.message == expected


@pytest.mark.parametrize(
    ("errors", "locks", "succeeds"),
    [
        ([], [True], True),
        ([DAMAGED], [True], False),
        ([LOCKED], [True, False], True),
        ([FULL], [True, False], True),
        ([FULL, DAMAGED], [True, False], False),
        ([LOCKED, DAMAGED], [True, False, True], True),
        ([LOCKED, DAMAGED, LOCKED], [True, False, True], False),
    ],
)
def test_a_restore_succeeds_only_if_its_last_attempt_did(
    repository, tmp_path, monkeypatch, errors, locks, succeeds
):
    target, attempts = tmp_path / "staging", []

    async def run(*words, **_):
        if "--help" not in words:
            attempts.append("--no-lock" not in words)
            assert list(target.iterdir()) == []
            if len(attempts) > len(errors):
                (target / "complete").touch()
            else:
                error = errors[len(attempts) - 1]
                if error == DAMAGED:
                    (target / "partial").touch()
                raise BackupError(error)
        return b""

    monkeypatch.setattr(repository, "_restic", run)
    with contextlib.nullcontext() if succeeds else pytest.raises(BackupError, match=errors[-1]):
        asyncio.run(repository.restore("backup", target))
    assert attempts == locks
    assert (target / "complete").exists() == succeeds
