"""What `down` deletes, what it records first, and when it stops. The cluster is a stand-in that lists each step."""

from unittest.mock import Mock

import pytest

from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.importers.stack_storage import Backing
from nomadpy.jobspec.data_mounts import DataMount
from nomadpy.models.jobs.job import JobListStub
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.stacks.data_changes import Discarded
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.operations import removal
from nomadpy.stacks.operations.deletions import Deletion
from nomadpy.stacks.operations.removal import ActiveServices
from nomadpy.stacks.record import Record

VOLUMES = ["anon", "bind", "db", "db--2", "foreign", "idle"]
DOOMED = ["anon", "db", "db--2", "idle"]


class Cluster:
    """Has the stack `shop` in the namespace `team`. A volume's name is also its ID."""

    def __init__(self, monkeypatch):
        self.record = Record(
            volumes={"web": ["db", "bind"], "tool": ["idle"]},
            anonymous={"anon": "web"},
            paths={"./data": Backing("volume", "bind")},
        )
        self.jobs, self.volumes = {"web": {"ID": "web"}}, list(VOLUMES)
        self.steps, self.deletions, self.losses, self.errors = [], [], [], {}
        self.can_record, self.projects = True, {"project": "secret"}
        self.client = Mock(settings=Mock(namespace="team"))
        stand_ins = {
            "read_stack": self._read,
            "host_volumes": lambda *_: self._rows(),
            "volume_details": lambda _, row: HostVolume(id=row.id, name=row.name),
            "discarded": lambda *_: self.losses,
            "delete_moved_files": Mock(),
            "readable": Mock(return_value=[]),
            "format_command": Mock(return_value=""),
            "stop_in_order": lambda *_: self._step("stop"),
            "remove": lambda *_: self._step("remove"),
            "delete_volume": lambda _, row: self._delete("erase", row.id),
            "set_volume_aside": lambda _, row: self._delete("set aside", row.id),
            "load_deletions": lambda *_: list(self.deletions),
            "save_deletions": self._save,
            "update_record": lambda _client, _namespace, _name, change: change(self.record),
            "read_items": lambda *_, optional: optional and self.projects,
            "write_items": lambda *_: self.projects.clear(),
        }
        for name, stand_in in stand_ins.items():
            monkeypatch.setattr(removal, name, stand_in)

    def _rows(self):
        return [{"ID": name, "Name": name} for name in self.volumes]

    def _read(self, _, namespace, name):
        assert namespace == "team"
        return StackState(name, namespace, self.jobs, self._rows(), self.record, self.can_record)

    def _step(self, name):
        if name in self.errors:
            raise self.errors[name]
        self.steps.append(name)

    def _delete(self, how, name):
        if name == removal.NO_VOLUME:
            raise self.errors.get("check", ApiError(404, "no such volume", ""))
        self._step(f"{how} {name}")
        self.volumes.remove(name)
        return True

    def _save(self, _client, _state, deletions):
        self._step("record")
        self.deletions = deletions

    def down(self, active=None, **options):
        stubs = [JobListStub(id=name, namespace="team") for name in self.jobs]
        return removal.take_down(self.client, "shop", stubs, active, **options)


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


def back_up(_client, _volumes):
    return {"db": "new"}


def test_without_the_flag_every_volume_is_kept(cluster):
    confirm = Mock()
    kept = cluster.down(volumes=False, confirm=confirm, back_up=back_up)
    assert kept == ["anon", "bind", "db", "db--2", "idle"]
    assert (cluster.steps, confirm.called, cluster.projects) == (["stop", "remove"], False, {})


@pytest.mark.parametrize(
    ("active", "erased"),
    [
        (None, DOOMED),
        (ActiveServices({"web"}, {"db", "bind"}), ["anon", "db", "db--2"]),
        (ActiveServices({"tool"}, {"idle"}), ["idle"]),
    ],
)
def test_only_the_confirmed_volumes_of_active_services_are_erased(cluster, active, erased):
    cluster.down(active, volumes=True, confirm=cluster.steps.append)
    assert cluster.steps == [erased, "stop", "remove", *(f"erase {name}" for name in erased)]


def test_a_deletion_is_recorded_after_the_writers_stop_and_before_anything_is_removed(cluster):
    assert cluster.down(volumes=True, back_up=back_up) == ["bind"]
    assert cluster.steps[:5] == ["stop", "record", "remove", "set aside anon", "erase db"]
    [deletion] = cluster.deletions
    assert [volume.id for volume in deletion.volumes] == DOOMED
    assert (deletion.record.anonymous, cluster.record.anonymous) == ({"anon": "web"}, {})


@pytest.mark.parametrize(("failing", "steps"), [("check", []), ("record", ["stop"])])
def test_nothing_is_removed_without_permission_or_a_way_back(cluster, failing, steps):
    cluster.errors[failing] = ApiError(403, "denied", "")
    with pytest.raises(CliError):
        cluster.down(volumes=True, back_up=back_up)
    assert cluster.steps == steps


def test_a_volume_that_cannot_be_deleted_fails_the_command_and_stays_recorded(cluster):
    cluster.errors["erase db"] = ApiError(500, "busy", "")
    with pytest.raises(CliError, match="again to retry"):
        cluster.down(volumes=True)
    assert cluster.volumes == ["bind", "db", "foreign"]
    assert list(cluster.record.volumes) == ["web"]


@pytest.mark.parametrize(
    ("has_jobs", "earlier", "is_resumed"),
    [(False, ["gone", "idle"], True), (True, ["gone", "idle"], False), (False, ["gone"], False)],
)
def test_only_an_interrupted_deletion_is_resumed(cluster, has_jobs, earlier, is_resumed):
    volumes = [HostVolume(id=name) for name in earlier]
    last = Deletion(3, Record(), volumes, dict.fromkeys(earlier, "old"))
    cluster.deletions = [Deletion(1, Record()), Deletion(2, Record()), last]
    cluster.jobs = cluster.jobs if has_jobs else {}
    cluster.down(volumes=True, back_up=back_up)
    assert len(cluster.deletions) == (3 if is_resumed else 4)
    kept = ["gone"] if is_resumed else []
    assert [volume.id for volume in cluster.deletions[-1].volumes] == kept + DOOMED
    # An earlier backup of a volume that still exists may be out of date.
    assert cluster.deletions[-1].backups == dict.fromkeys(kept, "old") | {"db": "new"}


@pytest.mark.parametrize(
    ("alloc_id", "is_file", "volumes", "stops"),
    [
        ("a", True, False, True),
        ("a", True, True, False),
        ("a", False, False, True),
        ("", True, False, False),
    ],
)
def test_unsaved_data_is_discarded_only_when_the_volumes_are_erased(
    cluster, alloc_id, is_file, volumes, stops
):
    saved = Discarded("web", "web", "/saved", "", is_file=True)
    cluster.losses = [saved, Discarded("web", "web", "/file", alloc_id, is_file)]
    if stops:
        with pytest.raises(CliError, match="No changes were made"):
            cluster.down(volumes=volumes)
    else:
        cluster.down(volumes=volumes)
    assert bool(cluster.steps) is not stops
    if alloc_id:
        with pytest.raises(CliError, match="No changes were made"):
            cluster.down(volumes=True, back_up=lambda *_: {})


@pytest.mark.parametrize(
    ("undoable", "can_record", "remembered"),
    [(False, True, ["db"]), (True, True, []), (False, False, [])],
)
def test_an_erased_volumes_schedule_is_remembered(
    cluster, monkeypatch, undoable, can_record, remembered
):
    def details(_, row):
        return HostVolume(id=row.id, backup="hourly" if row.id == "db" else None)

    monkeypatch.setattr(removal, "volume_details", details)
    cluster.can_record = can_record
    cluster.down(volumes=True, back_up=back_up if undoable else None)
    assert list(cluster.record.backup_policies) == remembered
    assert bool(cluster.projects) is not can_record


def test_deleting_the_volumes_ends_an_unfinished_restore(cluster):
    cluster.record.restoring_ns = 1
    cluster.down(volumes=True)
    assert cluster.record.restoring_ns == 0


@pytest.mark.parametrize(
    ("kind", "source", "read_only", "is_remembered"),
    [
        ("volume", "db--2", False, True),
        ("volume", "db", True, False),
        ("volume", "gone", False, False),
        ("host", "/srv/data", False, True),
        ("host", "/srv/data", True, False),
        ("host", "/etc", False, False),
    ],
)
def test_the_record_keeps_the_mounts_that_have_data(
    cluster, kind, source, read_only, is_remembered
):
    record = cluster.record
    record.left_mounts = {"old": [DataMount("old", "/data", kind, source, read_only)]}
    record.definitions = {"old": ["digest"]}
    cluster.down(volumes=False)
    assert list(record.left_mounts) == list(record.definitions) == ["old"] * is_remembered


@pytest.mark.parametrize(
    ("remains", "has_data"),
    [
        ({}, False),
        ({"volumes": {"web": ["db"]}}, True),
        ({"anonymous": {"anon": "web"}}, True),
        ({"paths": {"./data": Backing("volume", "bind")}}, True),
        ({"paths": {"./data": Backing("host", "/srv")}}, True),
        ({"paths": {"./data": Backing("volume", "gone")}}, False),
    ],
)
def test_image_pins_last_as_long_as_any_data(cluster, remains, has_data):
    cluster.record = Record(kept_pins={"web": "pin"}, **remains)
    cluster.down(volumes=False)
    assert bool(cluster.record.kept_pins) is has_data


def test_only_the_copies_that_predate_the_deletion_are_reported(cluster):
    reasons = {"db": "replaced", "idle": "deleted", "foreign": "replaced"}
    common = {"Namespace": "team", "PluginID": "mkdir", "Time": 1}
    removal.readable.return_value = [
        common | {"ID": f"{name}-copy", "VolumeID": name, "Name": name, "Reason": reason}
        for name, reason in reasons.items()
    ]
    cluster.down(volumes=True)
    cluster.client.warn.assert_called_once_with(
        "Set-aside copies of db remain. See `nomadpy volume copy list`."
    )
