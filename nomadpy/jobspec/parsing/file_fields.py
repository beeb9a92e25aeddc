"""Check a job file's fields against the model: report unknown keys, and preserve the original text of string fields.

Like Nomad's, the API ignores unknown keys. Job files are written by hand, so an unknown key in a file is an error.
"""

import types
import typing
from collections.abc import Callable
from functools import cache
from typing import Any, Union, get_args, get_origin

import msgspec

from nomadpy.hcl.durations import parse_duration
from nomadpy.jobspec.parsing.decode import REQUEST_ONLY, is_duration
from nomadpy.jobspec.parsing.document import Entry, Fields, Items, Node, Place, Scalar, plain, twice
from nomadpy.jobspec.parsing.suggestions import likely_key
from nomadpy.models.jobs.job import CSIMountOptions, VolumeRequest
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.errors import InvalidRequestError

Schemas = Callable[[str], type[msgspec.Struct] | None]
"""Maps a driver name to its Config schema, or None for an unknown driver."""

# Keys with no effect that current or older Nomad clients write.
_IGNORED_FIELDS: dict[type[msgspec.Struct], frozenset[str]] = {
    VolumeRequest: frozenset(("extrakeyshcl",)),
    CSIMountOptions: frozenset(("extrakeyshcl",)),
    Service: frozenset(("id",)),
    ServiceCheck: frozenset(("id",)),
}
_NOTES = ("x-", "x_", "_", "$", "//", "#")
"""Prefixes of keys that hold comments or YAML anchors."""
_TYPE_DESCRIPTIONS = {str: "text", int: "a whole number", float: "a number", bool: "true or false"}


def job_fields(node: Fields, kind: type[msgspec.Struct], name: str, schemas: Schemas) -> Any:
    """Return the file's fields as values for decode.py. name: the file name for errors.

    Raises InvalidRequestError listing every unknown key and mistyped value, with line and column.
    """
    walk = _Walk(name, schemas)
    fields = walk.struct(node, kind, "the job")
    if walk.problems:
        raise InvalidRequestError("\n".join(walk.problems))
    return fields


class _Walk:
    """One pass over a file."""

    def __init__(self, name: str, schemas: Schemas) -> None:
        self._name = name
        self._schemas = schemas
        self.problems: list[str] = []

    def struct(self, node: Fields, kind: type[msgspec.Struct], owner: str) -> dict[str, Any]:
        """Decode a model struct, matching keys case-insensitively."""
        hints, names = _hints(kind)
        out: dict[str, Any] = {}
        seen_entries: dict[str, Entry] = {}
        for entry in node.entries:
            wire = names.get(entry.key.lower())
            if wire is None:
                if entry.key.lower() not in _IGNORED_FIELDS.get(kind, ()):
                    self._unknown(entry, hints, owner)
                continue
            if wire in seen_entries:
                self.problems.append(twice(self._name, seen_entries[wire], entry))
                continue
            seen_entries[wire] = entry
            if kind is Task and wire == "Config":
                out[wire] = self._config(entry.node, node)
            else:
                out[wire] = self.value(entry.node, hints[wire], wire)
        return out

    def value(self, node: Node, hint: Any, key: str) -> Any:
        """Decode a value according to its field's type."""
        if isinstance(node, Scalar) and node.value is None:
            return None
        if is_duration(hint):
            return self._duration(node, key)
        hint = _without_none(hint)
        origin = get_origin(hint)
        if hint is str:
            return (
                node.text if isinstance(node, Scalar) else self._report_wrong_type(node, hint, key)
            )
        if hint is bytes or hint is Any:
            return plain(node)
        if hint in _TYPE_DESCRIPTIONS:
            converted = _converted(node.value, hint) if isinstance(node, Scalar) else None
            return self._report_wrong_type(node, hint, key) if converted is None else converted
        if origin is list:
            if not isinstance(node, Items):
                return self._report_wrong_type(node, "a list", key)
            return [self._item(item, get_args(hint)[0], key) for item in node.items]
        if not isinstance(node, Fields):
            return self._report_wrong_type(node, "a map", key)
        if origin is dict:
            inner = get_args(hint)[1]
            return {
                entry.key: self.value(entry.node, inner, f"{key}.{entry.key}")
                for entry in node.entries
            }
        return self.struct(node, hint, key)

    def _item(self, node: Node, hint: Any, key: str) -> Any:
        if isinstance(node, Scalar) and _without_none(hint) is str:
            # A null in a list of strings can only mean the literal word.
            return node.text
        return self.value(node, hint, key)

    def _duration(self, node: Node, key: str) -> Any:
        if isinstance(node, Scalar) and type(node.value) is int and ":" not in node.text:
            return node.value
        if isinstance(node, Scalar):
            try:
                parse_duration(node.text)
            except ValueError as cause:
                self._problem(node.place, f'{key} must be a duration such as "30s": {cause}')
            return node.text
        return self._report_wrong_type(node, 'a duration such as "30s"', key)

    # -- the driver's own fields

    def _config(self, node: Node, task: Fields) -> Any:
        """Decode a task's Config using its driver's schema."""
        driver_node = next(
            (entry.node for entry in task.entries if entry.key.lower() == "driver"), None
        )
        schema = self._schemas(driver_node.text) if isinstance(driver_node, Scalar) else None
        if schema is None or not isinstance(node, Fields):
            return _lossless(node)
        return self._driver(node, schema, "Config")

    def _driver(self, node: Node, hint: Any, key: str) -> Any:
        """Decode a driver Config value. A block can be a list of maps, and a list can be a single value."""
        hint = _without_none(hint)
        origin = get_origin(hint)
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            if isinstance(node, Items):
                return [self._driver(item, hint, key) for item in node.items]
            return self._driver_struct(node, hint, key) if isinstance(node, Fields) else plain(node)
        if origin is list:
            inner = get_args(hint)[0]
            if isinstance(node, Items):
                return [self._driver(item, inner, key) for item in node.items]
            return self._driver(node, inner, key)
        if origin is dict:
            if isinstance(node, Items):
                return [self._driver(item, hint, key) for item in node.items]
            if isinstance(node, Fields):
                inner = get_args(hint)[1]
                return {entry.key: self._driver(entry.node, inner, key) for entry in node.entries}
            return plain(node)
        if hint is str and isinstance(node, Scalar):
            # An empty value means unset, but a null in a list of arguments can only mean the literal word.
            return node.text if node.text or node.value is not None else None
        return plain(node) if hint in _TYPE_DESCRIPTIONS else _lossless(node)

    def _driver_struct(
        self, node: Fields, schema: type[msgspec.Struct], owner: str
    ) -> dict[str, Any]:
        types = typing.get_type_hints(schema)
        keys = zip(schema.__struct_encode_fields__, schema.__struct_fields__, strict=True)
        hints = {key: types[name] for key, name in keys}
        out: dict[str, Any] = {}
        for entry in node.entries:
            if entry.key in hints:
                out[entry.key] = self._driver(entry.node, hints[entry.key], entry.key)
            else:
                self._unknown(entry, hints, owner)
        return out

    # -- errors

    def _unknown(self, entry: Entry, known: dict[str, Any], owner: str) -> None:
        if entry.key.startswith(_NOTES):
            return
        suggestion = likely_key(entry.key, known)
        hint = (
            f'Did you mean "{suggestion}"?'
            if suggestion
            else f"Valid keys: {', '.join(sorted(known))}."
        )
        if (owner, entry.key) == ("the job", "services"):
            hint = "Services belong in a group. To deploy a Compose file, use `nomadpy up`."
        self._problem(entry.place, f'{owner} has no key "{entry.key}". {hint}')

    def _report_wrong_type(self, node: Node, expected: Any, key: str) -> None:
        actual = f'"{node.text[:40]}"' if isinstance(node, Scalar) else _kind(node)
        self._problem(
            node.place, f"{key} must be {_TYPE_DESCRIPTIONS.get(expected, expected)}, not {actual}"
        )

    def _problem(self, location: Place, message: str) -> None:
        self.problems.append(f"{self._name}:{location.line},{location.column}: {message}")


def _converted(value: Any, kind: Any) -> Any:
    """Convert a scalar to its field's number or bool type, even if it is quoted or written as 32.0. Return None on failure."""
    if type(value) is kind or (kind is float and type(value) is int):
        return value
    if kind is bool:
        return {"true": True, "false": False}.get(value) if isinstance(value, str) else None
    if isinstance(value, bool):
        return None
    if isinstance(value, str):
        try:
            value = float(value) if kind is float else int(value)
        except ValueError:
            return None
        return value if abs(value) < float("inf") else None
    return int(value) if kind is int and value.is_integer() else None


def _lossless(node: Node) -> Any:
    """Convert an untyped value to a number or bool only if the original text can be recovered."""
    if isinstance(node, Scalar):
        if node.value is None or isinstance(node.value, str):
            return node.value
        spelled = str(node.value).lower() if isinstance(node.value, bool) else repr(node.value)
        return node.value if spelled == node.text else node.text
    if isinstance(node, Items):
        return [_lossless(item) for item in node.items]
    return {entry.key: _lossless(entry.node) for entry in node.entries}


def _kind(node: Node) -> str:
    return "a list" if isinstance(node, Items) else "a map"


@cache
def _hints(kind: type[msgspec.Struct]) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the annotations by wire name, and the wire names by lowercase name."""
    by_python = typing.get_type_hints(kind, include_extras=True)
    names = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
    hints = {wire: by_python[python_name] for python_name, wire in names}
    hints |= REQUEST_ONLY.get(kind, {})
    return hints, {wire.lower(): wire for wire in hints}


def _without_none(hint: Any) -> Any:
    if get_origin(hint) is typing.Annotated:
        return _without_none(get_args(hint)[0])
    if get_origin(hint) in (Union, types.UnionType):
        choices = [arg for arg in get_args(hint) if arg is not type(None)]
        return _without_none(choices[0]) if len(choices) == 1 else hint
    return hint
