"""The rules that decide whether a volume's directory is outdated."""

import pytest
from msgspec.structs import replace

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.volumes.conflicts.directories import Directories, Directory, Usage, next_usage
from nomadpy.agent.volumes.conflicts.marks import History, Mark, MarkFiles
from nomadpy.models.nodes.volume_conflict import StoredCopy

ORIGINAL = Directory(boot_id="first", device=1, inode=10, hardware="a")


@pytest.mark.parametrize(
    ("record", "change", "is_displaced"),
    [
        ({"has_writers": True}, {}, False),
        ({"has_writers": True}, {"inode": 11}, True),
        ({"has_writers": True}, {"device": 2}, True),
        ({"has_writers": True}, {"boot_id": "next", "device": 2}, False),
        ({"has_writers": True}, {"boot_id": "next", "inode": 11}, True),
        ({"has_writers": True}, {"boot_id": "next", "inode": 11, "hardware": "b"}, False),
        ({}, {"inode": 11}, False),
        ({"former_inodes": [11]}, {"boot_id": "next", "inode": 11}, True),
        ({"is_displaced": True}, {"boot_id": "next", "inode": 11, "hardware": None}, True),
        ({"is_displaced": True}, {"boot_id": "next"}, False),
    ],
)
def test_a_directory_is_displaced_only_if_another_may_have_later_writes(
    record, change, is_displaced
):
    usage = Usage(path="/data", directory=ORIGINAL, **record)
    after = next_usage(usage, replace(ORIGINAL, **change), has_writers=False)
    assert after.is_displaced == is_displaced


@pytest.mark.parametrize("stops_first", [True, False])
def test_a_cleanup_clears_the_way_only_for_a_later_copy(tmp_path, stops_first):
    volume = tmp_path / "volume"
    volume.mkdir()

    def is_displaced():
        return Directories(tmp_path).is_displaced("v", str(volume), has_writers=True, is_plain=True)

    assert not is_displaced()
    if stops_first:
        Directories(tmp_path).note_all_stopped()
    volume.rename(tmp_path / "original")
    volume.mkdir()
    Directories(tmp_path).note_all_stopped()
    assert is_displaced() != stops_first


def replica(name, time):
    return StoredCopy(kind="replica", id=name, time=time)


@pytest.mark.parametrize(
    ("known", "found", "is_newer"),
    [
        ([], replica("a", 100), False),
        ([], replica("a", 101), True),
        ([replica("unchanged", 90)], replica("unchanged", 500), False),
        ([replica("wrong-clock", 900)], replica("wrong-clock", 900), False),
        ([replica("wrong-clock", 900)], replica("b", 101), True),
    ],
)
def test_a_copy_is_newer_unless_the_directory_knows_it(known, found, is_newer):
    history = History(0, {"replica": Mark.covering(known, 100)})
    assert history.newer_copy([found]) == (found if is_newer else None)


def test_a_consistent_copy_is_preferred_to_a_later_torn_one():
    history = History(0, {"replica": Mark(100), "backup": Mark(100)})
    torn = StoredCopy(kind="backup", id="torn", time=300, consistent=False)
    assert history.newer_copy([torn, replica("a", 150), replica("b", 200)]).id == "b"


def test_the_marks_of_an_earlier_stay_do_not_apply(tmp_path):
    files = MarkFiles(tmp_path)
    volume = VolumeRecord(id="v", name="data", arrival_time=1)
    files.write(volume, History(1, {"replica": Mark(100)}))
    assert files.read(volume).marks
    assert not files.read(replace(volume, arrival_time=2)).marks
