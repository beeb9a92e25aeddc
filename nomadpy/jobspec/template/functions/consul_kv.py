"""The template functions that read Consul's KV store, and those that reshape their results.

An input's value is the array that `/v1/kv` returns, which is empty if nothing matches.
"""

import base64
from collections.abc import Callable, Mapping
from typing import Any

from nomadpy.jobspec.template.consul_queries import parse_query
from nomadpy.jobspec.template.functions.data import nest
from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.jobspec.template.functions.values import Fields
from nomadpy.jobspec.template.inputs import TemplateError


class KVLookups:
    """The KV lookups of one render."""

    def __init__(self, lookups: Lookups) -> None:
        self._lookups = lookups

    def functions(self) -> dict[str, Callable[..., Any]]:
        """Return the functions by the names that templates use."""
        return {
            "key": self.key,
            "keyExists": self.key_exists,
            "keyOrDefault": self.key_or_default,
            "ls": self.children,
            "safeLs": self.required_children,
            "tree": self.tree,
            "safeTree": self.required_tree,
            "byKey": by_key,
            "explode": explode,
        }

    def key(self, path: str) -> str:
        """Return a key's value, and wait for the key if it does not exist."""
        return self._value(path, required=True) or ""

    def key_exists(self, path: str) -> bool:
        return self._value(path) is not None

    def key_or_default(self, path: str, default: str) -> str:
        """Return the default for a missing key, and for an empty value."""
        return self._value(path) or default

    def children(self, prefix: str) -> list[Fields]:
        return self._pairs(prefix, _is_child)

    def required_children(self, prefix: str) -> list[Fields]:
        return self._pairs(prefix, _is_child, required=True)

    def tree(self, prefix: str) -> list[Fields]:
        return self._pairs(prefix, _is_leaf)

    def required_tree(self, prefix: str) -> list[Fields]:
        return self._pairs(prefix, _is_leaf, required=True)

    def _value(self, path: str, *, required: bool = False) -> str | None:
        if not path:
            return None
        dependency = parse_query("key", path).input
        if not dependency.name:
            raise TemplateError(f"{path!r} does not name a key")
        rows = self._lookups.get(dependency)
        if not rows and required:
            self._lookups.missing[dependency] = None
        return _decoded(rows[0]) if rows else None

    def _pairs(
        self, prefix: str, keep: Callable[[str], bool], *, required: bool = False
    ) -> list[Fields]:
        if not prefix:
            return []
        dependency = parse_query("tree", prefix).input
        pairs = [_pair(row, dependency.name) for row in self._lookups.get(dependency) or ()]
        pairs = [pair for pair in pairs if keep(pair["Key"])]
        if not pairs and required:
            self._lookups.missing[dependency] = None
        return pairs


def by_key(pairs: Any) -> dict[str, dict[str, Fields]]:
    """Group pairs by their first path segment, which is removed from `Key`."""
    groups: dict[str, dict[str, Fields]] = {}
    for pair in _checked("byKey", pairs):
        top, _, rest = pair["Key"].partition("/")
        if rest:
            groups.setdefault(top, {})[rest] = Fields(pair, Key=rest)
    return groups


def explode(pairs: Any) -> dict[str, Any]:
    """Return the values in nested maps, with one level for each path segment."""
    return nest("explode", ((pair["Key"], pair["Value"]) for pair in _checked("explode", pairs)))


def _checked(function: str, pairs: Any) -> list[Fields]:
    if not isinstance(pairs, list) or not all(
        isinstance(pair, Fields) and "Key" in pair and "Value" in pair for pair in pairs
    ):
        raise TemplateError(f"{function}: expected the result of ls or tree")
    return pairs


def _is_child(key: str) -> bool:
    return bool(key) and "/" not in key


def _is_leaf(key: str) -> bool:
    return bool(key) and not key.endswith("/")


def _pair(row: Mapping[str, Any], prefix: str) -> Fields:
    return Fields(
        Path=row["Key"],
        Key=row["Key"].removeprefix(prefix).lstrip("/"),
        Value=_decoded(row),
        CreateIndex=row.get("CreateIndex", 0),
        ModifyIndex=row.get("ModifyIndex", 0),
        LockIndex=row.get("LockIndex", 0),
        Flags=row.get("Flags", 0),
        Session=row.get("Session") or "",
    )


def _decoded(row: Mapping[str, Any]) -> str:
    """Binary values reach the rendered file unchanged."""
    return base64.b64decode(row.get("Value") or "").decode("utf-8", "surrogateescape")
