"""The state machine's Raft interface: retries, rejections, bugs and snapshots."""

import logging
import zlib
from typing import Any

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import dedup
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.fsm.commands import (
    Applied,
    Checkpoint,
    ClusterMetadataSet,
    Command,
    Entry,
    EvalUpsert,
    JobRegister,
    NodeRegister,
    Noop,
    PlanResults,
)
from nomadpy.fsm.dedup import Requests
from nomadpy.runtime.errors import ConflictError, CorruptionError, NomadError
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.store import StateStore
from nomadpy.state.tables import nodes
from tests.support.fsm.fsm_samples import (
    SECOND,
    START_NS,
    Machine,
    alloc,
    evaluation,
    job,
    node,
    plan,
)


def test_a_repeated_request_gives_the_first_result_and_changes_nothing() -> None:
    m = Machine()
    first = m.try_run(JobRegister(job=job()), request_id="r1")
    second = m.try_run(JobRegister(job=job(count=9)), request_id="r1")
    assert first == second == Applied(index=1, value={"job_modify_index": 1, "version": 0})
    assert m.index == 2
    assert len(m.state.job_versions("default", "web")) == 1


def test_retry_of_a_rejected_request_gets_the_same_error() -> None:
    m = Machine()
    m.run(JobRegister(job=job()))
    command = JobRegister(job=job(count=3), enforce_index=0)
    first, second = (m.try_run(command, request_id="r1") for _ in range(2))
    assert isinstance(first, ConflictError)
    assert isinstance(second, ConflictError)
    assert (first.message, first.status) == (second.message, second.status)


def test_requests_without_an_id_are_all_applied() -> None:
    m = Machine()
    m.run(JobRegister(job=job()))
    m.run(JobRegister(job=job(count=9)))
    assert len(m.state.job_versions("default", "web")) == 2


def test_requests_are_evicted_by_count_and_age_oldest_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dedup, "EARLY_FORMAT_MAX_REQUESTS", 3)
    requests = Requests()
    for number in range(5):
        requests.remember(f"r{number}", number, START_NS + number, Applied(index=number))
    assert [requests.find(f"r{n}") is not None for n in range(5)] == [
        False,
        False,
        True,
        True,
        True,
    ]
    requests.remember("", 5, START_NS + dedup.MAX_AGE_NS + 4, Applied(index=5))
    assert [requests.find(f"r{n}") is not None for n in range(5)] == [
        False,
        False,
        False,
        False,
        True,
    ]


def priority_after_retry(intervening_writes: int, log_format: int) -> int:
    """Return the job's priority after retrying its first write, `others` writes later."""
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=log_format))
    m.try_run(JobRegister(job=job(priority=10)), request_id="one")
    m.try_run(JobRegister(job=job(priority=90)), request_id="two")
    for number in range(intervening_writes):
        m.machine._requests.remember(
            f"x{number}", 3, START_NS, Applied(index=3), most=m.machine._deduplication_limit()
        )
    m.try_run(JobRegister(job=job(priority=10)), request_id="one")
    stored_job = m.state.job("default", "web")
    assert stored_job is not None
    return stored_job.priority


def test_a_write_repeated_after_many_others_is_applied_once() -> None:
    assert priority_after_retry(dedup.EARLY_FORMAT_MAX_REQUESTS, 4) == 90
    assert priority_after_retry(dedup.MAX_REQUESTS - 2, 4) == 90
    # The previous version evicts the request here, and this one must match it in a mixed cluster.
    assert priority_after_retry(dedup.EARLY_FORMAT_MAX_REQUESTS, 3) == 10


def test_lagging_clock_does_not_reset_request_age() -> None:
    requests = Requests()
    requests.remember("r1", 1, START_NS + 2 * dedup.MAX_AGE_NS, Applied(index=1))
    requests.remember("r2", 2, START_NS, Applied(index=2))
    assert requests.find("r1") is not None
    assert len(requests) == 2
    requests.remember("r3", 3, START_NS + 4 * dedup.MAX_AGE_NS, Applied(index=3))
    assert [requests.find(r) is not None for r in ("r1", "r2", "r3")] == [False, False, True]


def test_a_bug_in_a_handler_is_an_error_value_and_leaves_nothing_half_done(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(tx: Any, command: Any) -> None:
        nodes.register(tx, node())
        raise ZeroDivisionError("a bug")

    monkeypatch.setitem(SCHEMA.handlers, Noop, broken)
    m = Machine()
    with caplog.at_level(logging.ERROR):
        error = m.apply_rejected(Noop())
    assert type(error) is NomadError
    assert error.message == "Noop: ZeroDivisionError: a bug"
    assert "command failed" in caplog.text
    assert "Traceback" in caplog.text
    m.run(NodeRegister(node=node()))


@pytest.mark.parametrize("failure", [MemoryError(), OSError(5, "Input/output error")])
def test_local_failure_is_not_a_command_result(
    failure: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(tx: Any, command: Any) -> None:
        nodes.register(tx, node())
        raise failure

    m = Machine()
    m.run(Noop())
    with monkeypatch.context() as patched:
        patched.setitem(SCHEMA.handlers, Noop, fails)
        entry = encode_entry(Entry(request_id="r1", now_ns=START_NS, command=Noop()))
        with pytest.raises(type(failure)):
            m.machine.apply(2, entry)
    # Nothing was applied. The entry is applied after a restart.
    assert m.index == 1
    assert m.state.node("n1") is None
    assert m.machine.apply(2, entry) == Applied(index=2)


def test_out_of_memory_during_decompression_is_not_treated_as_corruption(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Inflater:
        def decompress(self, data: bytes, limit: int) -> bytes:
            raise zlib.error("Error -4 while decompressing data")

    entry = encode_entry(Entry(command=JobRegister(job=job(meta={"text": "x" * 100_000}))))
    m = Machine()
    with monkeypatch.context() as patched:
        patched.setattr(zlib, "decompressobj", Inflater)
        with pytest.raises(MemoryError):
            m.machine.apply(1, entry)
    assert isinstance(m.machine.apply(1, entry), Applied)


def test_a_listener_that_fails_does_not_affect_the_result() -> None:
    def fails(index: int, sums: Any) -> None:
        raise KeyError("a bug")

    m, other = Machine(), Machine()
    m.machine.on_checkpoint = fails
    for machine in (m, other):
        machine.run(Checkpoint(), request_id="r1")
    assert m.machine.checksum() == other.machine.checksum()


def test_applying_an_index_twice_raises() -> None:
    m = Machine()
    m.run(Noop())
    with pytest.raises(ValueError, match="1"):
        m.machine.apply(1, m.log[0])


def populated_machine() -> Machine:
    m = Machine()
    m.run(NodeRegister(node=node()), request_id="r1")
    m.run(JobRegister(job=job(), evaluation=evaluation("e1")), request_id="r2")
    m.run(PlanResults(plans=[plan(alloc("a1"), alloc("a2"))]), request_id="r3")
    return m


def test_restored_machine_is_equal_and_behaves_the_same() -> None:
    source, target = populated_machine(), Machine()
    target.machine.restore(source.machine.snapshot()())
    assert target.index == source.index
    assert target.machine.checksum() == source.machine.checksum()
    retried = Entry(request_id="r2", now_ns=START_NS, command=JobRegister(job=job(count=9)))
    entries = [
        encode_entry(retried),
        encode_entry(
            Entry(now_ns=START_NS + 9 * SECOND, command=EvalUpsert(evals=[evaluation("e2")]))
        ),
    ]
    for data in entries:
        assert source.machine.apply(source.index + 1, data) == target.machine.apply(
            target.index + 1, data
        )
    assert target.machine.checksum() == source.machine.checksum()


def test_snapshot_is_unaffected_by_later_entries() -> None:
    m = populated_machine()
    before = m.machine.checksum()
    capture = m.machine.snapshot()
    m.run(JobRegister(job=job("other")), request_id="r9")
    target = StateMachine(StateStore(SCHEMA))
    target.restore(capture())
    assert target.checksum() == before
    target.restore(capture())
    assert target.checksum() == before


def test_changes_name_the_command_that_caused_them() -> None:
    m = Machine()
    change_sets: list[ChangeSet] = []
    m.store.subscribe(change_sets.append)
    m.run(NodeRegister(node=node("n")))
    m.run(JobRegister(job=job("j")))
    assert [changes.command for changes in change_sets] == ["NodeRegister", "JobRegister"]


def test_restore_replaces_everything_and_notifies_listeners() -> None:
    target = Machine()
    target.run(NodeRegister(node=node("other")), request_id="mine")
    change_sets: list[ChangeSet] = []
    target.store.subscribe(change_sets.append)
    target.machine.restore(populated_machine().machine.snapshot()())
    assert [n.id for n in target.state.nodes()] == ["n1"]
    assert change_sets == [ChangeSet(3, [], restored=True)]
    assert isinstance(target.try_run(NodeRegister(node=node("other")), request_id="mine"), Applied)
    assert target.state.node("other") is not None


def test_a_corrupt_snapshot_is_rejected_and_replaces_nothing() -> None:
    chunks = list(populated_machine().machine.snapshot()())
    target = Machine()
    before = target.state
    for damaged in (
        chunks[:-1],
        chunks[1:],
        [],
        [b"".join(chunks)[:-1]],
        [*chunks, b"\x00\x00\x00\x01x"],
    ):
        with pytest.raises(CorruptionError):
            target.machine.restore(damaged)
    assert target.state is before


def test_two_machines_with_one_log_are_equal_at_every_index() -> None:
    commands: list[Command] = [
        NodeRegister(node=node()),
        JobRegister(job=job(), evaluation=evaluation("e1")),
        JobRegister(job=job(), enforce_index=0),
        PlanResults(plans=[plan(alloc("a1"))]),
    ]
    first, other = Machine(), Machine()
    for command in commands:
        first.try_run(command)
        other.try_run(command)
        assert first.machine.checksum() == other.machine.checksum()
