"""A release's volume replica and backup bucket still bring a stack back. tests/drill restores the whole bucket onto a new host."""

import json
import shutil

import pytest

from nomadpy.backups import recovery_file
from nomadpy.restore.plan import plan_cluster
from tests.support.waiting import wait, wait_for_none
from tests.upgrade.record_recovery import IN_SERVICE, READ, RECORDED, extract, site
from tests.upgrade.test_recorded_data import changed_fields

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# As the recording ages, its replica falls behind, a backup becomes due, and its allocations are collected.
AGING_FIELDS = {"State", "Problem", "Remedy", "Operation", "LastScheduledTime", "Allocations"}


@pytest.fixture(params=sorted(RECORDED.iterdir()), ids=lambda file: file.name[:7])
def recorded(request, tmp_path):
    return extract(request.param, tmp_path / "user")


def start_survivor(recorded, add_host):
    host, _ = add_host("survivor")
    shutil.copytree(recorded / "survivor", host.data_dir, dirs_exist_ok=True)
    config, former_dir = host.config_dir / "nomadpy.hcl", (recorded / "data_dir").read_text()
    config.write_text(config.read_text().replace(former_dir, str(host.data_dir)))
    host.load_token()
    host.start()
    wait(lambda: "node is ready" in host.log(), "the client to register")
    return host


def read_service(host):
    summary = "/v1/job/notes-web/summary"
    wait(lambda: host.api.get(summary)["Summary"]["web"]["Running"], "the service")
    return host.cli(*IN_SERVICE, READ).split()


def test_the_data_directory_loads_and_its_replica_is_recovered(recorded):
    responses = json.loads((recorded / "responses.json").read_text())
    for path, response in responses.items():
        if path.startswith("/v1/volume/"):
            responses[path] = {key: response[key] for key in response.keys() - AGING_FIELDS}
    with site(recorded) as (_, add_host):
        host = start_survivor(recorded, add_host)
        wait_for_none(
            lambda: changed_fields(responses, {path: host.api.get(path) for path in responses}),
            seconds=60,
        )
        host.cli("cluster", "finalize")
        host.cli("volume", "recover", "-all", "-force", "-yes")
        assert read_service(host) == ["backed-up", "replicated", "second", "70:640", "recorded"]


@pytest.mark.long
def test_its_volume_backup_is_restored_after_clients_have_lost_the_storage_key(recorded):
    with site(recorded) as (_, add_host):
        host = start_survivor(recorded, add_host)
        host.cli("cluster", "finalize")
        wait(lambda: "no longer get the backup storage's key" in host.log(), "the switch")
        host.cli("volume", "recover", "-all", "-force", "-yes")
        assert "replicated" in read_service(host)
        print(host.cli("backup", "run"))
        print(listed := host.cli("volume", "backup", "list", "notes-data"))
        oldest, *later = [line.split()[0] for line in listed.splitlines()[1:]]
        assert later
        host.cli("job", "stop", "notes-web")
        restore = ("volume", "backup", "restore", "notes-data", oldest)
        wait(lambda: host.cli(*restore), "the restore", ignoring=AssertionError)
        host.cli("job", "start", "notes-web")
        restored = wait(lambda: read_service(host), "the service", ignoring=AssertionError)
        assert ("backed-up" in restored, "replicated" in restored) == (True, False)


def test_the_recovery_file_leads_to_everything_that_a_restore_needs(recorded):
    with site(recorded):
        recovery = recovery_file.read(recorded / "recovery.json")
        journal, _ = plan_cluster(recovery, is_rehearsal=False, until_ns=0, warn=pytest.fail)
    parts = {(part.kind, part.name) for part in journal.parts}
    assert parts >= {("volume", "notes-data"), ("image", "notes-web"), ("job", "notes-web")}
