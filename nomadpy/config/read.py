"""Convert a syntax tree to settings: check names, types and units against the model, and keep
source positions.

Keys are case-insensitive. A JSON block can be an object or a list of objects. Labeled blocks
become maps keyed by label.
"""

import types
import typing
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Union, get_args, get_origin

import msgspec

from nomadpy.config.blocks import Plugin
from nomadpy.config.model import Settings
from nomadpy.hcl import expressions as ast
from nomadpy.hcl.config_parser import Document, Entry, Part, integer
from nomadpy.hcl.diagnostics import HclError
from nomadpy.hcl.durations import parse_duration
from nomadpy.hcl.suggest import did_you_mean
from nomadpy.models.base import Duration
from nomadpy.runtime.errors import ConfigError

Layer = dict[str, Any]
"""The explicitly set settings, nested by name."""

APPENDED = frozenset(
    (
        "server.start_join",
        "server.retry_join",
        "server.server_join.start_join",
        "server.server_join.retry_join",
        "client.servers",
    )
)
"""Lists that later sources append to. All other values are replaced."""

_INNER_BLOCKS = frozenset(("default_identity", "service_identity", "task_identity", "mount"))
"""The blocks inside `consul` and `vault`, which JSON writes just like a label."""
ZERO_IS_UNSET = frozenset(
    """
    client.cpu_total_compute client.disk_free_mb client.disk_total_mb client.gc_parallel_destroys client.max_dynamic_port
    client.memory_total_mb client.min_dynamic_port client.network_speed ports.http ports.rpc ports.serf server.bootstrap_expect server.failover_heartbeat_ttl
    server.heartbeat_grace server.max_heartbeats_per_second server.min_heartbeat_ttl
    server.plan_rejection_tracker.node_threshold server.plan_rejection_tracker.node_window
    """.split()
)
"""Settings for which 0 keeps the default or the value of an earlier file, as in Nomad."""


@dataclass
class ParsedSettings:
    """The settings from one source."""

    settings: Layer = field(default_factory=dict)
    origins: dict[str, str] = field(default_factory=dict)

    def put(self, path: str, value: Any, origin: str) -> None:
        """Set the value at a dotted path of the model (never inside a free map)."""
        *outer, last = path.split(".")
        parent = self.settings
        for name in outer:
            parent = parent.setdefault(name, {})
        parent[last] = value
        self.origins[path] = origin

    def merge(self, later: ParsedSettings) -> None:
        """Merge a later source over this one."""
        _merge(self.settings, later.settings, "")
        self.origins.update(later.origins)


def read_settings(document: Document) -> ParsedSettings:
    """Return the file's settings. Raises HclError with the file, line and a suggestion."""
    parsed = ParsedSettings()
    _Reader(document, parsed).block(Settings, document.body, "", parsed.settings)
    return parsed


def _merge(base: Layer, override: Layer, path: str) -> None:
    for name, value in override.items():
        inner = f"{path}.{name}" if path else name
        known = base.get(name)
        if isinstance(value, dict) and isinstance(known, dict):
            _merge(known, value, inner)
        elif inner in APPENDED and isinstance(known, list):
            base[name] = [*known, *(item for item in value if item not in known)]
        else:
            base[name] = value


class _Reader:
    """Reads one file."""

    def __init__(self, document: Document, parsed: ParsedSettings) -> None:
        self._document = document
        self._parsed = parsed

    def block(self, kind: type[msgspec.Struct], part: Part, path: str, out: Layer) -> None:
        """Read the settings of a block into `out`."""
        fields = _fields(kind)
        for entry in part.entries:
            known = fields.get(entry.name.lower())
            origin = self._origin(entry)
            if known is None and kind is Plugin:
                # Nomad ignores driver settings outside of `config`; unused.py warns about them.
                self._parsed.origins[f"{path}.{entry.name}"] = origin
                continue
            if known is None:
                where = f" in {path}" if path else ""
                hint = did_you_mean(entry.name, fields)
                raise self._document.error(
                    entry,
                    f"unknown setting {entry.name!r}{where}",
                    hint or f"Valid settings{where}: {', '.join(sorted(fields))}.",
                )
            wire, hint_type = known
            inner = f"{path}.{wire}" if path else wire
            self._parsed.origins[inner] = origin
            self._setting(hint_type, wire, entry, inner, out)

    def _origin(self, entry: Entry) -> str:
        text = self._document.text
        return f"{text.name}:{text.place(entry.start)[0]}"

    def _setting(self, hint: Any, name: str, entry: Entry, path: str, out: Layer) -> None:
        kind = _without_none(hint)
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            if entry.labels:
                raise self._document.error(entry, f"block {name!r} does not take a label")
            for part in self._document.blocks(entry):
                self.block(kind, part, path, out.setdefault(name, {}))
        elif get_origin(kind) is dict:
            self._map(get_args(kind)[1], name, entry, path, out.setdefault(name, {}))
        elif entry.labels or isinstance(entry.value, Part):
            raise self._document.error(
                entry, f"{path} is a setting, not a block", f"Use {name} = value."
            )
        elif _is_unset(entry.value, kind):
            # Generated files use null or "" for unset values; keep the default or an earlier value.
            return
        elif (value := self._value(kind, entry.value, path)) != 0 or path not in ZERO_IS_UNSET:
            out[name] = value

    def _map(self, value_kind: Any, name: str, entry: Entry, path: str, out: Layer) -> None:
        """Read a map of strings, arbitrary values or labeled blocks."""
        parts = self._document.blocks(entry)
        if value_kind is str:
            for inner in (inner for part in parts for inner in part.entries):
                if isinstance(inner.value, Part):
                    raise self._document.error(inner, f"{path}.{inner.name} must be a string")
                out[inner.name] = self._value(str, inner.value, f"{path}.{inner.name}")
        elif value_kind is Any:
            for part in parts:
                _deep_merge(out, self._free(part))
        elif name in ("consul", "vault"):
            for label, part in self._clusters(name, entry, value_kind):
                _deep_merge(out.setdefault(label, {}), self._lowercase(part))
                origins = self._parsed.origins
                origins[f"{path}.{label}"] = self._origin(entry)
                for inner in part.entries:
                    origins[f"{path}.{label}.{inner.name.lower()}"] = self._origin(inner)
        else:
            for label, part in self._labeled(entry, value_kind):
                if isinstance(value_kind, type) and issubclass(value_kind, msgspec.Struct):
                    self.block(value_kind, part, f"{path}.{label}", out.setdefault(label, {}))
                else:
                    _deep_merge(out.setdefault(label, {}), self._free(part))

    def _clusters(self, name: str, entry: Entry, kind: Any) -> list[tuple[str, Part]]:
        """Return `consul` or `vault` blocks by cluster: their label, Vault's `name` setting, or "default"."""
        parts = self._document.blocks(entry)
        if entry.labels or _holds_labels(parts):
            return self._labeled(entry, kind)
        if name == "consul":
            return [("default", part) for part in parts]
        return [(str(self._lowercase(part).get("name") or "default"), part) for part in parts]

    def _lowercase(self, part: Part) -> Layer:
        """Read a `consul` or `vault` block. As in other blocks, the names of its settings ignore case."""
        return {name.lower(): value for name, value in self._free(part).items()}

    def _labeled(self, entry: Entry, kind: Any) -> list[tuple[str, Part]]:
        """Blocks by label. HCL 1 also takes the label as a key inside: `host_volume { "a" = { ... } }`."""
        inner = [child for part in self._document.blocks(entry) for child in part.entries]
        settings = getattr(kind, "__struct_fields__", ())
        nested = [
            (child.name, child.value)
            for child in inner
            if isinstance(child.value, Part) and not child.labels and child.name not in settings
        ]
        if nested and len(nested) == len(inner) and not entry.labels:
            return nested
        return self._document.labelled_blocks(entry)

    def _free(self, part: Part) -> Layer:
        """Read a free-form map. Blocks with the same name are merged, and labels become nested keys."""
        out: Layer = {}
        for entry in part.entries:
            value = self._plain(entry.value)
            for label in reversed(entry.labels):
                value = {label: value}
            if isinstance(value, dict) and isinstance(out.get(entry.name), dict):
                _deep_merge(out[entry.name], value)
            else:
                out[entry.name] = value
        return out

    def _plain(self, value: ast.Node) -> Any:
        if isinstance(value, ast.Literal):
            return value.value
        if isinstance(value, ast.Items):
            return [self._plain(item) for item in value.items]
        if isinstance(value, Part):
            return self._free(value)
        raise self._unquoted(value)

    def _value(self, kind: Any, value: ast.Node, path: str) -> Any:
        if get_origin(kind) is list:
            # A scalar is accepted as a single-item list.
            items = value.items if isinstance(value, ast.Items) else [value]
            return [self._value(get_args(kind)[0], item, path) for item in items]
        if isinstance(value, ast.Traversal):
            if kind is str:
                raise self._unquoted(value)
            raise self._document.error(value, f"{path} must be {_READERS[kind][1]}")
        if isinstance(value, ast.Items) and len(value.items) == 1:
            return self._value(kind, value.items[0], path)
        raw = self._plain(value)
        if kind is str and isinstance(raw, int | float):
            return self._document.typed(value)
        reader, description = _READERS[kind]
        try:
            return reader(raw)
        except ValueError as problem:
            detail = f": {problem}" if str(problem) else ""
            raise self._document.error(value, f"{path} must be {description}{detail}") from None

    def _unquoted(self, word: ast.Node) -> HclError:
        text = self._document.typed(word)
        return self._document.error(
            word,
            f"unknown name {text!r}",
            f'Strings must be in double quotes: "{text}".',
        )


def _is_unset(value: ast.Node, kind: Any) -> bool:
    if not isinstance(value, ast.Literal):
        return False
    return value.value is None or (value.value == "" and kind in (str, "duration"))


def _holds_labels(parts: list[Part]) -> bool:
    """Whether these are labeled blocks in their JSON form, where the labels are keys one level further in."""
    entries = [entry for part in parts for entry in part.entries]
    return (
        bool(entries)
        and not any(part.is_block for part in parts)
        and all(_is_block(e.value) and e.name.lower() not in _INNER_BLOCKS for e in entries)
    )


def _is_block(value: ast.Node) -> bool:
    items = value.items if isinstance(value, ast.Items) else [value]
    return all(isinstance(item, Part) for item in items)


def _deep_merge(base: Layer, override: Layer) -> None:
    for key, value in override.items():
        known = base.get(key)
        if isinstance(known, dict) and isinstance(value, dict):
            _deep_merge(known, value)
        else:
            base[key] = value


@cache
def _fields(kind: type[msgspec.Struct]) -> dict[str, tuple[str, Any]]:
    hints = typing.get_type_hints(kind, include_extras=True)
    return {name: (name, hints[name]) for name in kind.__struct_fields__}


def is_duration(hint: Any) -> bool:
    """Return whether a field is a `Duration`, which may also have a rule."""
    return get_args(hint)[:2] == get_args(Duration)


def _without_none(hint: Any) -> Any:
    if get_origin(hint) in (Union, types.UnionType):
        return next(arg for arg in get_args(hint) if arg is not type(None))
    if get_origin(hint) is typing.Annotated:
        return "duration" if is_duration(hint) else get_args(hint)[0]
    return hint


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return str(value)
    raise ValueError


def _flag(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if (word := str(value).lower()) in ("true", "t", "1", "false", "f", "0"):
        return word in ("true", "t", "1")
    raise ValueError


def _integer(value: Any) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str):
        return integer(value)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    raise ValueError


def _decimal(value: Any) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return float(value)
    if isinstance(value, str):
        return float(value)
    raise ValueError


def _duration_ns(value: Any) -> int:
    if isinstance(value, str):
        return parse_duration(value)
    if value == 0 and not isinstance(value, bool):
        return 0
    raise ValueError('missing unit, as in "10s"')


_READERS: dict[Any, tuple[Callable[[Any], Any], str]] = {
    str: (_text, "a string"),
    bool: (_flag, "true or false"),
    int: (_integer, "an integer"),
    float: (_decimal, "a number"),
    "duration": (_duration_ns, 'a duration such as "30s"'),
}


def read_plain(hint: Any, value: Any) -> Any:
    """Convert a value from a free-form block to a setting's type. Raises ValueError with a description of the type."""
    kind = _without_none(hint)
    if get_origin(kind) is list:
        items = value if isinstance(value, list) else [value]
        return [read_plain(get_args(kind)[0], item) for item in items]
    if get_origin(kind) is dict:
        value = value[-1] if isinstance(value, list) and value else value
        if not isinstance(value, dict):
            raise ValueError("a block")
        return {key: read_plain(get_args(kind)[1], item) for key, item in value.items()}
    reader, description = _READERS[kind]
    try:
        return reader(value)
    except ValueError:
        raise ValueError(description) from None


def read_flag(path: str, value: Any, flag: str) -> Any:
    """Convert a flag's value to the type of the setting at `path`. Raises ConfigError."""
    kind: Any = Settings
    for name in path.split("."):
        kind = _without_none(_fields(kind)[name][1])
    if get_origin(kind) is list:
        items = value if isinstance(value, list | tuple) else str(value).split(",")
        return [str(item).strip() for item in items if str(item).strip()]
    if get_origin(kind) is dict:
        return _pairs(value, flag)
    reader, description = _READERS[kind]
    try:
        return reader(value)
    except ValueError as problem:
        detail = f": {problem}" if str(problem) else ""
        raise ConfigError(f"-{flag} must be {description}{detail}, not {value!r}") from None


def _pairs(value: Any, flag: str) -> dict[str, str]:
    if isinstance(value, dict):
        return {str(key): _text(item) for key, item in value.items()}
    out: dict[str, str] = {}
    for item in [value] if isinstance(value, str) else value:
        key, sign, text = str(item).partition("=")
        if not sign or not key:
            raise ConfigError(f"-{flag} must be key=value, not {item!r}")
        out[key] = text
    return out
