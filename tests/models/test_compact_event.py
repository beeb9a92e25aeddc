"""A compact task event is indistinguishable from the struct that it represents."""

import sys

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.compact_event import compact, whole
from nomadpy.server.kernel.reads.filter_expression import parse
from nomadpy.state.engine import interning

VALUES = {
    str: st.sampled_from(["", "a", "é\n"]),
    int: st.integers(0, 2**63 - 1) | st.just(0),
    bool: st.booleans(),
    type(None): st.none() | st.dictionaries(st.sampled_from("cab"), st.just("x"), max_size=3),
}
EVENTS = st.builds(
    TaskEvent,
    **{name: VALUES[type(value)] for name, value in msgspec.structs.asdict(TaskEvent()).items()},
)


def compacted(event):
    return compact(msgspec.structs.replace(event, time=0), event.time)


@given(EVENTS)
def test_every_encoder_produces_identical_output(event):
    # Servers of two releases compare checksums of these bytes.
    for encode in (msgspec.json.encode, msgspec.msgpack.encode, msgspec.to_builtins):
        for order in (None, "deterministic", "sorted"):
            assert encode(compacted(event), order=order) == encode(event, order=order)


@given(EVENTS)
def test_compact_event_reads_and_compares_like_the_struct(event):
    small = compacted(event)
    assert {name: getattr(small, name) for name in TaskEvent.__struct_fields__} == (
        msgspec.structs.asdict(event)
    )
    assert small == event
    assert event == small
    assert small == compacted(event)
    assert small != msgspec.structs.replace(event, time=event.time + 1)
    assert repr(small) == repr(event)
    assert type(whole(small)) is TaskEvent


def stored(*events):
    return interning.task_states({"task": TaskState(events=list(events))})["task"]


def test_stored_events_use_a_quarter_of_the_memory_even_when_stored_again():
    event = TaskEvent(type="Started", time=5)
    (decoded,) = stored(*stored(event).events).events
    assert decoded == event
    assert sys.getsizeof(decoded) * 4 <= sys.getsizeof(event)


def test_filters_work_on_stored_events():
    state = stored(TaskEvent(type="Started", time=5), TaskEvent(type="Killed", time=6))
    assert parse("any Events as e { e.Type == Killed and e.Time == 6 }")(state)
    assert parse("Events.0.Type == Started and Events.0.DiskSize == 0")(state)
    assert not parse("Events.0 is empty")(state)
