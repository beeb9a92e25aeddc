"""Intern the strings and task events that log entries repeat.

Decoding creates a new object for every status, node ID and event message, and rows would keep all of those copies alive. The
caches are bounded, and no result depends on their contents.
"""

import functools

import msgspec

from nomadpy.models.allocations.allocation import TaskEvent, TaskState
from nomadpy.models.allocations.compact_event import compact, whole

_MAX_LENGTH = 1_024
"""Longer values seldom repeat, and would stay in a cache after their rows have gone."""

_encode = msgspec.msgpack.Encoder().encode
_replace = msgspec.structs.replace


@functools.lru_cache(maxsize=1 << 15)
def _first_text(value: str) -> str:
    # Avoid sys.intern, because Python 3.12 never frees interned strings.
    return value


@functools.lru_cache(maxsize=1 << 10)
def _first_event(encoded: bytes) -> TaskEvent:
    return msgspec.msgpack.decode(encoded, type=TaskEvent)


def text(value: str) -> str:
    """Return an equal, interned string."""
    return _first_text(value) if len(value) <= _MAX_LENGTH else value


def task_states(states: dict[str, TaskState] | None) -> dict[str, TaskState] | None:
    """Return equal states with interned strings, whose events share everything but their timestamps."""
    return states and {
        text(name): _replace(
            state,
            state=text(state.state),
            events=state.events and [_event(event) for event in state.events],
        )
        for name, state in states.items()
    }


def _event(event: TaskEvent) -> TaskEvent:
    encoded = _encode(_replace(whole(event), time=0))
    return compact(_first_event(encoded), event.time) if len(encoded) <= _MAX_LENGTH else event
