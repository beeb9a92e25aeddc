"""What a plan says about one object, and how two versions of an object are compared. Pure."""

from collections.abc import Iterator, Sequence
from typing import Any, Literal

from nomadpy.directory.kinds import KINDS, Key
from nomadpy.local.specs.spec_file import Spec, as_written
from nomadpy.models.base import Wire

Action = Literal["create", "update", "delete", "keep", "unchanged"]
"""An object is kept if the directory created it and no longer declares it, but it is not deleted."""


class FieldChange(Wire, frozen=True):
    """A field that changes, named as in a file. A value of None is absent."""

    path: str
    old: Any = None
    new: Any = None


class Change(Wire, frozen=True, kw_only=True):
    """What happens to one object. It has no secrets."""

    kind: str
    name: str
    action: Action
    fields: tuple[FieldChange, ...] = ()
    notes: tuple[str, ...] = ()
    version: str = ""
    """Identifies the state that the change starts from, and any content that `fields` does not show."""
    missing_secrets: tuple[str, ...] = ()
    """The secrets that the change needs, and that were not supplied."""
    error: str = ""
    """Why the change cannot be applied."""
    has_failed: bool = False
    """Whether an unchanged job or stack is still broken by the deployment that made it match its files."""

    @property
    def key(self) -> Key:
        """The object."""
        return Key(self.kind, self.name)

    @property
    def writes(self) -> bool:
        """Whether it changes the cluster."""
        return self.action in ("create", "update", "delete")


def compare(kind: str, old: Spec, new: Spec) -> tuple[FieldChange, ...]:
    """Return the fields of a kind's schema that differ between two objects in the API's form."""
    schema = KINDS[kind].schema
    before = dict(_leaves(as_written(old, schema)))
    after = dict(_leaves(as_written(new, schema)))
    return tuple(
        FieldChange(".".join(path), before.get(path), after.get(path))
        for path in after | before
        if before.get(path) != after.get(path)
    )


def _leaves(value: Any, path: Sequence[str] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _leaves(item, (*path, key or "name"))
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        for position, block in enumerate(value):
            yield from _leaves(block, (*path, str(position)))
    else:
        yield tuple(path), value
