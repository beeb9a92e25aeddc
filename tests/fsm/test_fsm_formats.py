"""Log formats: each command has one, the format never decreases, and an unreadable entry stops the server."""

import hashlib

import msgspec
import pytest

from nomadpy.feature_state.images import ImageDelete
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands, dedup, formats
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.fsm.commands import (
    Checkpoint,
    ClusterMetadataSet,
    Entry,
    JobRegister,
    LogFormatSet,
    Restore,
    RestorePart,
)
from nomadpy.runtime.errors import ConflictError, LogFormatError
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import persist
from nomadpy.state.persistence.checksum import Sums
from nomadpy.state.schema import RESTORED
from tests.support.fsm.fsm_samples import Machine, job


def machine(lowest: int, highest: int) -> StateMachine:
    return StateMachine(StateStore(SCHEMA), reads=(lowest, highest))


def test_command_belongs_to_the_format_that_introduced_its_tag() -> None:
    assert formats.format_of(commands.Restore) == 1
    assert formats.format_of(commands.Checkpoint) == 2
    assert formats.format_of(commands.HostVolumeUpsert) == 3
    assert formats.format_of(commands.PackedPlans) == 3
    assert formats.format_of_tag(43) == 5
    assert formats.format_of(ImageDelete) == 10
    assert formats.format_of_tag(110) == 11
    assert formats.format_of_tag(118) == 11
    assert formats.format_of_tag(119) == 12
    assert formats.format_of_tag(122) == 12
    assert formats.format_of_tag(123) == 13
    assert formats.format_of_tag(124) == 14
    assert formats.format_of_tag(141) == 14
    assert formats.format_of_tag(148) == 15
    assert max(formats.FIRST_TAGS) == formats.HIGHEST
    assert formats.format_of_tag(10_000) == formats.HIGHEST


def test_log_format_never_decreases() -> None:
    m = Machine()
    assert isinstance(m.apply_rejected(LogFormatSet(version=2)), ConflictError)
    m.run(ClusterMetadataSet(cluster_id="c1"))
    assert m.state.log_format() == 1
    m.run(LogFormatSet(version=2))
    assert m.state.log_format() == 2
    for version in (1, 2):
        assert isinstance(m.apply_rejected(LogFormatSet(version=version)), ConflictError)
    assert m.state.log_format() == 2


def test_a_new_cluster_starts_with_the_format_that_its_servers_read() -> None:
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=2))
    m.run(ClusterMetadataSet(cluster_id="c2", log_format=1))
    assert m.state.log_format() == 2


@pytest.mark.parametrize(
    ("highest", "entry"),
    [
        (1, Entry(command=Checkpoint())),
        (1, Entry(command=LogFormatSet(version=2))),
        (2, Entry(command=LogFormatSet(version=3))),
        (1, Entry(command=ClusterMetadataSet(cluster_id="c1", log_format=2))),
    ],
)
def test_a_server_stops_before_an_entry_that_it_does_not_read(highest: int, entry: Entry) -> None:
    old = machine(1, highest)
    with pytest.raises(LogFormatError, match=rf"supports formats 1 to {highest}\. Install"):
        old.apply(1, encode_entry(entry))
    assert old.store.index == 0


def test_unknown_command_stops_the_server() -> None:
    with pytest.raises(LogFormatError, match="tag 999, which came with a version newer"):
        machine(1, 2).apply(1, msgspec.msgpack.encode({"command": {"type": 999, "new": {}}}))


def test_raft_snapshot_in_a_newer_format_is_rejected() -> None:
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=2))
    old = machine(1, 1)
    with pytest.raises(LogFormatError, match="raft snapshot has log format 2"):
        old.restore(m.machine.snapshot()())
    assert old.store.index == 0


def restored(m: Machine, data: bytes) -> None:
    m.run(RestorePart(restore_id="r", number=0, data=data))
    m.run(Restore(restore_id="r", parts=1, sha256=hashlib.sha256(data).hexdigest()))


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"restore_id": "other"}, "overtaken"),
        ({"parts": 2}, "lacks pieces"),
        ({"sha256": "0" * 64}, "not what was announced"),
        ({}, "indexes never fall"),
    ],
)
def test_a_rejected_restore_changes_only_the_index(changes: dict[str, object], error: str) -> None:
    ahead, m = Machine(), Machine()
    for _ in range(2):
        ahead.run(Checkpoint())
    data = b"".join(persist.write(ahead.state))
    m.run(RestorePart(restore_id="r", number=0, data=data))
    fields = {"restore_id": "r", "parts": 1, "sha256": hashlib.sha256(data).hexdigest()}
    assert error in m.apply_rejected(Restore(**fields | changes)).message


def test_a_restored_snapshot_does_not_lower_the_format_and_is_remembered_by_its_index() -> None:
    earlier, m = Machine(), Machine()
    earlier.run(ClusterMetadataSet(cluster_id="c1"))
    m.run(ClusterMetadataSet(cluster_id="c2", log_format=2))
    m.run(JobRegister(job=job()))
    assert m.state.table_index(RESTORED) == 0
    restored(m, b"".join(persist.write(earlier.state)))
    assert m.state.log_format() == 2
    metadata = m.state.cluster_metadata()
    assert metadata is not None
    assert metadata.cluster_id == "c1"
    assert m.state.table_index(RESTORED) == m.index


def test_restore_in_the_first_format_matches_older_servers() -> None:
    earlier, m = Machine(), Machine()
    for replica in (earlier, m):
        replica.run(ClusterMetadataSet(cluster_id="c1"))
    m.run(JobRegister(job=job()))
    restored(m, b"".join(persist.write(earlier.state)))
    assert m.state.table_index(RESTORED) == 0


def test_checkpoint_checksums_the_state_without_changing_it() -> None:
    def sums(m: Machine) -> Sums:
        results: list[Sums] = []

        def capture(index: int, walk: object) -> None:
            assert index == m.index

            def finish() -> Sums:
                return (yield from walk)  # type: ignore[misc]

            steps = finish()
            try:
                while True:
                    next(steps)  # type: ignore[call-overload]
            except StopIteration as end:
                results.append(end.value)

        m.machine.on_checkpoint = capture
        before = m.state
        m.run(Checkpoint())
        assert m.state.tables == before.tables
        return results[0]

    first, other = Machine(), Machine()
    for m in (first, other):
        m.run(JobRegister(job=job()), request_id="r1")
    assert sums(first) == sums(other)
    first.run(JobRegister(job=job()), request_id="r2")
    other.run(JobRegister(job=job(count=9)), request_id="r2")
    a, b = sums(first), sums(other)
    assert {name for name in a if a[name] != b[name]} >= {"jobs", "job_versions"}
    assert a["nodes"] == b["nodes"]
    # Restoring from a snapshot gives the same checksums.
    restored = Machine()
    restored.machine.restore(first.machine.snapshot()())
    assert sums(restored) == sums(first)


def test_the_state_check_compares_the_kind_of_a_remembered_error_but_not_its_wording():
    def compared(error):
        requests = dedup.Requests()
        requests.remember("r1", 5, 1, error)
        return list(dedup.comparable(requests.capture()))

    assert compared(ConflictError("old text")) == compared(ConflictError("new text"))
    assert compared(ConflictError("text")) != compared(LogFormatError("text"))
