"""Which image restores a database, and what the restore reports. Stand-ins replace the cluster and Docker."""

import contextlib
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import Settings
from nomadpy.models.images import PREFIX
from nomadpy.postgres import (
    changes,
    control,
    in_place,
    job,
    key_rotation,
    lifecycle,
    members,
    record,
    volumes,
)
from nomadpy.postgres.changes import Changes
from nomadpy.postgres.image.member import archive, repository, seed
from nomadpy.postgres.image.member.local import REVISION
from nomadpy.postgres.members import Member, ReportedPeriod
from nomadpy.restore import application
from nomadpy.restore.journal import Part

OLD, NEW = (f"{PREFIX}postgres@sha256:{digit * 64}" for digit in "01")
TARGET = "2026-01-01 00:00:00.000000+00"
# Release 2b104404 reports this for a gap as well.
OLD_SHORTFALL = "the archive has no commit after that time. Omit -to to restore all that it has"


class Cluster:
    """failures: what the next attempts report. submitted: the image and the target of each attempt."""

    def __init__(self, monkeypatch):
        self.client, self.builder = Mock(settings=Settings()), Mock(architectures={})
        self.client.get.return_value = [{"Reference": OLD}, {"Reference": NEW}]
        self.builder.provide.return_value = NEW
        self.failures, self.submitted = [], []
        self.database = replace(
            record.new("db", "default"), image=OLD, members=1, backup="volume:b", state="ready"
        )
        for module, name, stand_in in (
            (changes, "ImageBuilder", lambda *_, **__: self.builder),
            (control, "load", lambda _, name: self.database if name == "db" else None),
            (control, "wait_until_ready", self.wait),
            (job, "submit", self.submit),
            (job, "deployed", lambda *_: None),
            (record, "load", lambda *_: None),
            (record, "save", Mock()),
            (volumes, "provide", Mock()),
            (in_place, "stop", Mock()),
            (lifecycle, "archive_latest", Mock()),
            (lifecycle, "_new", lambda _, name: record.new(name, "default")),
        ):
            monkeypatch.setattr(module, name, stand_in)

    def submit(self, _, database, **__):
        self.submitted.append((database.image, database.restore_time))

    def wait(self, _, database, **__):
        if self.failures:
            raise control.SeedError(self.failures.pop(0))
        member = Member(alloc_id="a", node_id="n", node="n", state="running", role="primary")
        is_current = database.image == NEW
        return [replace(member, revision=REVISION, restored_to_s=5) if is_current else member]

    def restore_copy(self, **flags):
        plan = lifecycle.plan_restore(self.client, "db", "copy", "", Changes(**flags))
        lifecycle.start(self.client, plan, Mock())

    def restore_in_place(self):
        """Return the time that `backup restore` shows."""
        until_ns = 1_767_225_600 * 10**9
        part = Part("database", "default", "db", self.database.id, time_ns=until_ns)
        plan = application.ApplicationPlan("db", application.Progress(until_ns, [part]), {}, [])
        application._restore_database(self.client, plan, part, Mock())
        return part.time_ns


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(application, "_save", Mock())
    monkeypatch.setattr(control, "require", lambda client, name, **_: control.load(client, name))
    return Cluster(monkeypatch)


def test_an_older_databases_backups_are_restored_with_a_current_image(cluster):
    cluster.restore_copy()
    assert cluster.database.image == OLD
    assert cluster.restore_in_place() == 5 * 10**9
    assert cluster.submitted == [(NEW, ""), (NEW, TARGET)]


@pytest.mark.parametrize(
    ("late_s", "has_rotated", "is_rejected"),
    [(1, False, True), (0, False, False), (1, True, False)],
)
def test_a_plan_rejects_a_time_before_the_first_backup(
    cluster, monkeypatch, late_s, has_rotated, is_rejected
):
    target_s = 1_767_225_600
    period = ReportedPeriod(target_s + late_s, target_s + 60, is_open=True)
    primary = Member(
        alloc_id="a", node_id="n", node="n", state="running", role="primary", periods=[period]
    )
    for module, name, result in (
        (members, "read", [primary]),
        (key_rotation, "has_earlier_backups", has_rotated),
        (volumes, "require_delete_permission", None),
        (application, "read_stack", Mock(jobs={}, history=Mock(releases=[]))),
        (application, "job_document", {"ID": "db", "Meta": {"nomadpy_postgres": "db-1"}}),
        (application, "_load", None),
        (application, "_volume_parts", []),
    ):
        monkeypatch.setattr(module, name, Mock(return_value=result))
    for plan in (
        lambda: application.plan_application(cluster.client, "db", target_s * 10**9),
        lambda: lifecycle.plan_restore(cluster.client, "db", "copy", TARGET, Changes()),
    ):
        rejection = pytest.raises(CliError, match=r"earliest time .* 2026-01-01T00:00:01Z")
        with rejection if is_rejected else contextlib.nullcontext():
            plan()


def test_a_current_image_needs_no_build(cluster):
    changes.provide_image(cluster.client, cluster.database, Changes(rebuild=True))
    cluster.builder.provide.reset_mock()
    cluster.restore_copy()
    cluster.restore_in_place()
    cluster.builder.provide.assert_not_called()


def test_without_docker_the_older_image_restores_and_no_time_is_reported(cluster):
    cluster.builder.provide.side_effect = CliError("no docker")
    assert cluster.restore_in_place() == 0
    assert "cannot detect missing WAL" in cluster.client.warn.call_args[0][0]


def test_an_older_image_that_falls_short_of_the_target_fails_the_restore(cluster):
    cluster.builder.provide.side_effect = CliError("no docker")
    cluster.failures.append(OLD_SHORTFALL)
    with pytest.raises(control.SeedError, match="may have a gap"):
        cluster.restore_in_place()
    assert cluster.submitted == [(OLD, TARGET)]


@pytest.mark.parametrize("missing", ["", "000000010000000000000003"])
def test_only_an_archive_without_a_gap_is_restored_to_its_end_instead(cluster, missing):
    chain = archive.Chain({"timestamp": {"stop": 1}}, {1: 0}, 2, missing)
    log = f'restored log file "{chain.last_name}"\nredo done at 0/2000060'
    cluster.failures.append(archive.shortfall([chain], chain, log, has_target=True))
    with pytest.raises(CliError, match="has a gap") if missing else contextlib.nullcontext():
        assert cluster.restore_in_place() == 5 * 10**9
    assert len(cluster.submitted) == (1 if missing else 2)


def test_every_warning_of_a_restore_reaches_the_user(tmp_path, monkeypatch):
    backup = {"label": "F", "archive": {"stop": "0" * 24}, "timestamp": {"stop": 1}, "error": True}
    contents = Mock(chains=lambda: [archive.Chain(backup, {1: 0}, 2, "")])
    for name in ("_WARNING", "_RESTORED_TO", "_LOG"):
        monkeypatch.setattr(seed, name, tmp_path / name)
        (tmp_path / name).write_text("from an earlier attempt")
    monkeypatch.setattr(seed, "run", lambda *_: "db-1")
    monkeypatch.setattr(seed, "sql", lambda *_: "")
    monkeypatch.setattr(seed, "accounts", Mock(provide=Mock(side_effect=seed.MemberError("no"))))
    monkeypatch.setattr(seed.private_server, "running", lambda *_: contextlib.nullcontext())
    monkeypatch.setattr(archive, "shortfall", lambda *_, **__: "")
    monkeypatch.setattr(repository, "read", lambda _: contents)
    monkeypatch.setattr(repository, "pgbackrest", lambda *_: "P00   WARN: unknown group")
    login = '{"shop": {"previous": null, "login": {"user": "shop", "password": "x"}}}'
    with seed._restored("db", ""):
        seed._set_passwords({"accounts": login})
    for text in ("unknown group", "damaged pages", '"shop" does not work'):
        assert text in seed.restore_warning()
    assert "earlier attempt" not in seed.restore_warning()
