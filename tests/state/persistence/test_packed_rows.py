"""A raft snapshot encodes only the rows that changed, and still holds the whole state."""

import random

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands
from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState
from nomadpy.runtime.errors import CorruptionError
from nomadpy.state.persistence import packed_rows, persist, row_encoder
from tests.support.fsm.fsm_samples import Machine, alloc, evaluation, job, node, plan


@pytest.fixture(autouse=True)
def packs_of_four(monkeypatch):
    monkeypatch.setattr(row_encoder, "PIECE_ROWS", 4)
    monkeypatch.setattr(packed_rows, "_MIN_REUSED_ROWS", 2)


def populated_machine(log_format=packed_rows.PACKED_SINCE):
    m = Machine()
    m.run(commands.ClusterMetadataSet(cluster_id="c", log_format=log_format))
    m.run(commands.NodeRegister(node=node()))
    for number in range(10):
        place(m, f"job{number}", 4)
    return m


def place(m, job_id, count):
    m.run(commands.JobRegister(job=job(job_id), evaluation=evaluation(f"e-{job_id}", job_id)))
    allocs = [alloc(f"{number}-{job_id}", job_id) for number in range(count)]
    m.run(commands.PlanResults(plans=[plan(*allocs, job_id=job_id)]))


def report(m, alloc_id):
    started = TaskEvent(type="Started", time=m.now_ns, details={"by": "client"})
    states = {"task": TaskState(state="running", events=[started])}
    update = Allocation(id=alloc_id, client_status="running", task_states=states)
    m.run(commands.AllocClientUpdate(allocs=[update]))


def restored(chunks):
    other = Machine()
    other.machine.restore(chunks)
    return other


def test_a_snapshot_encodes_only_the_packs_with_changed_rows(monkeypatch):
    m, encoded = populated_machine(), []
    list(m.machine.snapshot()())
    report(m, "2-job5")

    def counting_encoder(key, *rest):
        encoded.append(key)
        return row_encoder.stored(key, *rest)

    monkeypatch.setattr(packed_rows, "stored", counting_encoder)
    assert restored(m.machine.snapshot()()).machine.checksum() == m.machine.checksum()
    assert encoded == ["0-job5", "1-job5", "2-job5", "3-job5"]


@pytest.mark.parametrize("seed", range(4))
def test_every_snapshot_captures_its_point_in_time(seed):
    m, rng = populated_machine(), random.Random(seed)
    saved = [list(m.machine.snapshot()())]
    for step in range(30):
        write, expected = m.machine.snapshot(), m.machine.checksum()
        ids = [alloc.id for alloc in m.state.allocs()]
        place(m, f"new{step}", rng.randint(3, 9))
        report(m, rng.choice(ids))
        m.run(commands.EvalDelete(alloc_ids=rng.sample(ids, 3)))
        # Its allocations stay, and the positions of all later jobs move.
        m.run(commands.JobBatchPurge(jobs=[("default", f"job{step}")], only_dead=False))
        if rng.random() < 0.1:
            m.machine.restore(rng.choice(saved))
        # The others simulate failed snapshots.
        if rng.random() < 0.8:
            saved.append(list(write()))
            assert restored(saved[-1]).machine.checksum() == expected


def test_packs_are_not_written_for_older_servers_and_not_taken_from_an_upload():
    plain = persist.Reader(SCHEMA)
    plain.feed(b"".join(populated_machine(packed_rows.PACKED_SINCE - 1).machine.snapshot()()))
    assert plain.counts()["allocs"] == 40
    with pytest.raises(CorruptionError, match="packed rows"):
        persist.Reader(SCHEMA).feed(b"".join(populated_machine().machine.snapshot()()))


def test_a_corrupt_pack_is_rejected():
    with pytest.raises(CorruptionError, match="damaged pack"):
        packed_rows.unpacked(b"no zlib")


def test_events_share_everything_but_their_time_even_after_a_restore():
    m = populated_machine()
    report(m, "0-job0")
    report(m, "0-job9")
    for state in (m.state, restored(m.machine.snapshot()()).state):
        first, other = (
            state.alloc(key).task_states["task"].events[0] for key in ("0-job0", "0-job9")
        )
        assert first.details is other.details
        assert first.time < other.time
