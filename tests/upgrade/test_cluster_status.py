"""`cluster status`: what servers report to each other, and how the command shows it."""

import json

import msgspec

from nomadpy.fsm.formats import HIGHEST, PREVIOUS
from nomadpy.models.calls import Read
from nomadpy.models.cluster.cluster_status import (
    BackupStatus,
    CertificateExpiry,
    ClientStatus,
    ClusterStatus,
    ServerStatus,
    UpgradeStatus,
)
from nomadpy.rpc.methods import operator
from nomadpy.server.cluster.operator_api.cluster_status import merge_backups
from nomadpy.server.kernel.members import Members
from nomadpy.server.kernel.settings import SnapshotSettings
from tests.support.cli.faking import fake_agent, run
from tests.support.server.server_world import running

MONDAY, TUESDAY, FAR_FUTURE = "2020-01-06T00:00:00Z", "2020-01-07T00:00:00Z", "2200-01-01T00:00:00Z"


async def test_followers_report_the_last_backup_even_after_its_leader_is_lost(tmp_path):
    async with running(3, snapshots=SnapshotSettings(path=str(tmp_path))) as world:
        leader = world.leading
        follower = next(s for s in world.servers if s is not leader).process.server
        await world.until(
            lambda: any(
                backup.last_snapshot for m in follower.members.all() for backup in m.hello.backups
            ),
            "the leader's report",
        )
        await leader.crash(power=True)
        (backup,) = json.loads((await follower.call(operator.CLUSTER_STATUS, Read())).body)[
            "Backups"
        ]
    assert [backup["LastSnapshot"]] == [str(path) for path in tmp_path.iterdir()]
    assert (backup["LastSuccessServer"], backup["Failing"]) == (leader.name, False)


async def test_a_server_without_the_backup_settings_is_reported(tmp_path):
    async with running(3, snapshots=SnapshotSettings(path=str(tmp_path))) as world:
        leader = world.leading.process.server
        replacement = next(s for s in world.servers if s is not world.leading)
        replacement.process.server.members.backups = list
        await world.until(
            lambda: sum(bool(m.hello.backups) for m in leader.members.all()) == 2, "its report"
        )
        (backup,) = json.loads((await leader.call(operator.CLUSTER_STATUS, Read())).body)["Backups"]
    assert backup["MissingOn"] == [replacement.name]


async def test_a_cluster_created_before_every_server_reported_still_gets_the_newest_format(
    monkeypatch,
):
    all_members = Members.all

    def partial_members(self):
        core = self._core
        is_forming = core.raft.is_leader and core.snapshot().cluster_metadata() is None
        return [m for m in all_members(self) if not is_forming or m.hello.id == core.settings.id]

    monkeypatch.setattr(Members, "all", partial_members)
    async with running(3) as world:
        assert world.state.log_format() == PREVIOUS
        await world.until(lambda: world.state.log_format() == HIGHEST, "the newest format")


def test_a_destination_is_failing_only_if_no_server_has_succeeded_since():
    for failed, saved, expected in ((MONDAY, TUESDAY, False), (TUESDAY, MONDAY, True)):
        (merged,) = merge_backups(
            [
                BackupStatus(destination="d", failing=True, last_failure=failed, last_error="full"),
                BackupStatus(destination="d", last_success=saved),
            ]
        )
        assert (merged.failing, merged.last_success, merged.last_error) == (expected, saved, "full")


def status_output(capsys, monkeypatch, **fields):
    status = msgspec.to_builtins(ClusterStatus(leader="s1", **fields))
    with fake_agent({"GET /v1/cluster/status": status}, monkeypatch):
        code, output, error = run(capsys, "cluster", "status")
    assert code == 0, error
    return " ".join(output.split())


def test_without_a_quorum_the_command_fails_and_calls_no_client_ready(capsys, monkeypatch):
    states = {"h1": "alive", "h2": "failed", "h3": "failed"}
    status = ClusterStatus(
        servers=[ServerStatus(name=name, status=states[name], voter=True) for name in states],
        clients=[ClientStatus(name="h2", status="ready")],
    )
    with fake_agent({"GET /v1/cluster/status": msgspec.to_builtins(status)}, monkeypatch):
        code, output, error = run(capsys, "cluster", "status")
        assert code == run(capsys, "cluster", "status", "-json")[0] == 1
    assert "ready" not in output
    assert "2 of 3 servers do not respond: h2, h3" in error


def test_the_command_names_what_needs_attention(capsys, monkeypatch):
    expired = CertificateExpiry(certificate=MONDAY, ca=FAR_FUTURE)
    output = status_output(
        capsys,
        monkeypatch,
        upgrade=UpgradeStatus(state="pending", auto_finalize_at=FAR_FUTURE),
        servers=[
            ServerStatus(name="s1", expiry=CertificateExpiry(certificate=FAR_FUTURE, ca=FAR_FUTURE))
        ],
        clients=[ClientStatus(name="c1", expiry=expired), ClientStatus(name="old")],
        backups=[BackupStatus(failing=True, last_failure=MONDAY, last_error="disk full")],
    )
    assert "pending finalization (run `nomadpy cluster finalize`)" in output
    assert f"Auto-Finalize = {FAR_FUTURE}" in output
    assert f"Next Certificate Expiry = EXPIRED {MONDAY}" in output
    assert "ago) on c1" in output
    assert "Status = failing" in output
    assert "Last Error = disk full" in output


def test_backups_that_only_some_servers_save_are_not_ok(capsys, monkeypatch):
    backup = BackupStatus(last_success=MONDAY, missing_on=["s4"])
    assert "Status = not configured on s4" in status_output(capsys, monkeypatch, backups=[backup])


def test_many_clients_are_counted_by_version(capsys, monkeypatch):
    clients = [ClientStatus(version=f"v{number % 2}", status="ready") for number in range(25)]
    assert "v0 ready 13 v1 ready 12" in status_output(capsys, monkeypatch, clients=clients)
    assert "requires a token with node:read" in status_output(capsys, monkeypatch, clients=None)
