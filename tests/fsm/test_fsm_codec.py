"""Entries that are applied where they were encoded are not decoded again, and lead to the same state."""

import msgspec

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.fsm import commands
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import EntryCodec
from nomadpy.fsm.commands import Applied, Entry, JobRegister, PackedPlans, PlanResults
from nomadpy.fsm.packing import unpack
from nomadpy.models.allocations.allocation import AllocationMetric, NodeScoreMeta
from nomadpy.state.engine.store import StateStore
from tests.support.fsm.fsm_samples import START_NS, Machine, alloc, evaluation, job, node, plan


def entry(number: int = 1) -> Entry:
    scores = [NodeScoreMeta(node_id="n1", scores={"binpack": 0.25}, norm_score=0.25)]
    placed = alloc(
        f"a{number}", metrics=AllocationMetric(nodes_evaluated=3, score_meta_data=scores)
    )
    command = PlanResults(plans=[plan(placed, evaluations=[evaluation("e1")])])
    return Entry(request_id=f"r{number}", now_ns=START_NS, command=command)


def prepared(codec: EntryCodec | None) -> StateMachine:
    machine = StateMachine(StateStore(SCHEMA), codec)
    new_machine = Machine()
    new_machine.run(commands.NodeRegister(node=node()))
    new_machine.run(JobRegister(job=job(), evaluation=evaluation("e1")))
    for index, data in enumerate(new_machine.log, 1):
        assert isinstance(machine.apply(index, data), Applied)
    return machine


def test_locally_encoded_plan_produces_the_same_state_as_on_other_servers() -> None:
    codec = EntryCodec(SCHEMA)
    own, other = prepared(codec), prepared(None)
    data = codec.encode(entry())
    # A copy, as in the log: equal bytes, but a different object.
    assert isinstance(own.apply(3, bytes(bytearray(data))), Applied)
    assert isinstance(other.apply(3, data), Applied)
    assert own.checksum() == other.checksum()
    assert own.store.snapshot().alloc("a1") == other.store.snapshot().alloc("a1")


def test_a_packed_plan_is_not_unpacked_where_it_was_encoded() -> None:
    codec = EntryCodec(SCHEMA)
    new_entry = entry()
    data = codec.encode(new_entry)
    assert codec.decode(data) is new_entry
    read = codec.decode(data).command
    assert isinstance(read, PackedPlans)
    assert isinstance(new_entry.command, PlanResults)
    assert [unpack(plan) for plan in read.plans] == new_entry.command.plans


def test_unapplied_entries_are_evicted() -> None:
    codec = EntryCodec(SCHEMA)
    entries = [entry(number) for number in range(40)]
    texts = [codec.encode(entry) for entry in entries]
    kept = [
        original
        for original, data in zip(entries, texts, strict=True)
        if codec.decode(data) is original
    ]
    assert kept == entries[-16:]


def test_other_commands_are_decoded_everywhere() -> None:
    codec = EntryCodec(SCHEMA)
    entry = Entry(now_ns=START_NS, command=JobRegister(job=job(), evaluation=None))
    decoded = codec.decode(codec.encode(entry))
    assert decoded == entry
    assert msgspec.structs.asdict(decoded)["command"] is not entry.command
