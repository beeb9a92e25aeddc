"""A compact task event, which stores its own timestamp and shares all other fields.

A `TaskEvent` has 25 fields, and most events differ only in their time. Uncompacted, they would be the largest part of a running
allocation.

msgspec encodes a dataclass by reading its attributes, so this class declares the wire names as fields and encodes exactly like
a `TaskEvent`. Decoding always produces a `TaskEvent`.
"""

import dataclasses
from operator import attrgetter
from typing import Any, cast

import msgspec

from nomadpy.models.allocations.allocation import TaskEvent

_NAMES = dict(zip(TaskEvent.__struct_fields__, TaskEvent.__struct_encode_fields__, strict=True))

_WireFields: Any = dataclasses.make_dataclass(
    "_WireFields", _NAMES.values(), namespace={"__slots__": ()}, init=False, repr=False, eq=False
)


class _CompactEvent(_WireFields):  # type: ignore[misc]
    __slots__ = ("_shared", "time")

    def __init__(self, shared: TaskEvent, time_ns: int) -> None:
        self._shared = shared
        self.time = time_ns

    @property  # type: ignore[misc]
    def __class__(self) -> type[TaskEvent]:  # type: ignore[override]
        return TaskEvent

    @property
    def DiskSize(self) -> int | msgspec.UnsetType:  # noqa: N802
        """The only field that the wire omits when it is zero."""
        return self._shared.disk_size or msgspec.UNSET

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TaskEvent) and whole(cast(TaskEvent, self)) == whole(other)

    def __hash__(self) -> int:
        return hash(whole(cast(TaskEvent, self)))

    def __repr__(self) -> str:
        return repr(whole(cast(TaskEvent, self)))


def _add_attributes() -> None:
    """Expose each field under both its Python name and its wire name."""
    for name, wire_name in _NAMES.items():
        read = vars(_CompactEvent).get(name) or property(attrgetter(f"_shared.{name}"))
        for attribute in {name, wire_name} - vars(_CompactEvent).keys():
            setattr(_CompactEvent, attribute, read)


_add_attributes()


def compact(shared: TaskEvent, time_ns: int) -> TaskEvent:
    """Return `shared` with a different timestamp. The result reads, compares and encodes like a `TaskEvent`.

    The `msgspec.structs` functions reject it, so pass them `whole(event)`.
    """
    return cast(TaskEvent, _CompactEvent(shared, time_ns))


def whole(event: TaskEvent) -> TaskEvent:
    """Return an equal event that is a real struct."""
    untyped: object = event
    if type(untyped) is _CompactEvent:
        return msgspec.structs.replace(untyped._shared, time=untyped.time)
    return event
