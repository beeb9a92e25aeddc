"""The contexts, stack and backups that a release wrote work with this version."""

import json
import tarfile

import pytest

from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.api_client import contexts
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from tests.support.upgrade.joined_cluster import wait
from tests.upgrade.record_user_data import RECORDED, site
from tests.upgrade.test_recorded_data import changed_fields

pytestmark = pytest.mark.real_time


@pytest.fixture(params=sorted(RECORDED.iterdir()), ids=lambda file: file.name[:7])
def recorded(request, tmp_path):
    with tarfile.open(request.param) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(tmp_path / "user")
    return tmp_path / "user"


def test_a_contexts_file_keeps_every_field(recorded, monkeypatch):
    monkeypatch.setenv("NOMADPY_CONFIG_DIR", str(recorded / "laptop"))
    file = recorded / "laptop/contexts.json"
    before = json.loads(file.read_text())
    contexts.save_context(contexts.get_context(contexts.current_name()))
    assert not changed_fields(before, json.loads(file.read_text()))


async def test_a_volume_backup_restores(recorded):
    block = VolumeBackupsBlock(
        repository=f"{recorded}/repository", password_file=f"{recorded}/password"
    )
    repository = Repository(block, recorded / "cache", "default", "notes-data")
    (backup,) = await repository.backups()
    await repository.restore(backup.id, recorded / "restored")
    assert (recorded / "restored" / backup.volume_id / "rows").read_text() == "precious\n"


@pytest.mark.slow
def test_the_recorded_contexts_read_the_stacks_releases(recorded):
    with site(recorded) as (host, cli):
        host.set_up(
            "init", "-restore", recorded / "saved.snap", NOMADPY_CONFIG_DIR=str(recorded / "laptop")
        )
        cli("context", "import", "-name=ci", recorded / "ci.context")
        history = json.loads(cli("stack", "history", "-json", "notes"))
        # A snapshot can be from the newest release's watch, which the new leader then ends.
        details = history[0].get("Details", [])
        details[:] = [line for line in details if "could not watch it in time" not in line]
        assert not changed_fields(json.loads((recorded / "history.json").read_text()), history)


@pytest.mark.slow
@pytest.mark.long
def test_the_stack_is_recovered_rolled_back_and_updated_on_a_new_host(recorded):
    with site(recorded) as (host, cli):
        host.set_up(
            "init",
            "-restore",
            recorded / "saved.snap",
            "-all-hosts-lost",
            NOMADPY_CONFIG_DIR=str(recorded / "laptop"),
        )

        def contents():
            script = "/busybox cat /data/rows /conf/edition; echo $EDITION $DB_PASSWORD"
            return cli("stack", "exec", "notes", "web", "/busybox", "sh", "-c", script).split()

        cli("volume", "recover", "-all", "-force", "-yes")
        summary = "/v1/job/notes-web/summary"
        wait(lambda: host.api.get(summary)["Summary"]["web"]["Running"], "the service")
        assert contents() == ["precious", "second", "second", "recorded"]
        cli("stack", "rollback", "notes")
        assert contents() == ["precious", "first", "first", "recorded"]
        cli("up", "-f", recorded / "notes/compose.yaml", EDITION="third")
        assert contents() == ["precious", "second", "third", "recorded"]
