"""Assemble the template functions: consul-template's, plus Sprig's under the `sprig_` prefix.

Time and randomness come from the request, so rendering is deterministic: a file changes only when its inputs
change.
"""

import base64
import fnmatch
import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import bcrypt
from gotime.go import Time

from nomadpy.jobspec.template import limits
from nomadpy.jobspec.template.engine import (
    BUILTIN_FUNCTIONS,
    ContextFunction,
    RenderContext,
    sprig_functions,
)
from nomadpy.jobspec.template.functions import builtins, data, numbers, text, unsupported
from nomadpy.jobspec.template.functions.consul_catalog import CatalogLookups
from nomadpy.jobspec.template.functions.consul_kv import KVLookups
from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.jobspec.template.functions.scratch import Scratch
from nomadpy.jobspec.template.functions.sockaddr import sockaddr
from nomadpy.jobspec.template.functions.vault import VaultLookups
from nomadpy.jobspec.template.inputs import TemplateError

_SPRIG_JSON = "toJson toPrettyJson toRawJson mustToJson mustToPrettyJson mustToRawJson".split()
_BCRYPT = b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_BASE64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"


class Randomness:
    """Deterministic random numbers that are unpredictable without the seed."""

    def __init__(self, seed: bytes) -> None:
        """seed: 16 random bytes or more."""
        self._seed = seed
        self._random_calls = 0

    def bytes(self, count: int) -> bytes:
        """Return the next random bytes."""
        self._random_calls += 1
        return hashlib.shake_256(self._seed + self._random_calls.to_bytes(8, "big")).digest(count)

    def below(self, limit: int) -> int:
        """Return an integer from 0 to `limit`, exclusive."""
        return int.from_bytes(self.bytes(16 + limit.bit_length() // 8), "big") % limit


def functions(
    lookups: Lookups, now_ns: int, seed: bytes, denied: Iterable[str]
) -> Mapping[str, Callable[..., Any]]:
    """Return all functions by name. denied: the operator's `function_denylist`."""
    now = datetime.fromtimestamp(now_ns / 1_000_000_000, tz=UTC)
    randomness, scratch = Randomness(seed), Scratch()

    def timestamp(*layout: str) -> str:
        if len(layout) > 1:
            raise TemplateError("timestamp: expected at most one layout argument")
        if layout == ("unix",):
            return str(now_ns // 1_000_000_000)
        now = Time.from_unix(now_ns // 1_000_000_000, now_ns % 1_000_000_000)
        return now.utc().format(layout[0] if layout else "2006-01-02T15:04:05Z07:00")

    def hashed(password: str) -> str:
        salt = base64.b64encode(randomness.bytes(16)).rstrip(b"=")
        salt = salt.translate(bytes.maketrans(_BASE64, _BCRYPT))
        return bcrypt.hashpw(text.to_bytes(password)[:72], b"$2b$10$" + salt).decode()

    def htpasswd(user: str, password: str) -> str:
        if ":" in user:
            raise TemplateError("sprig_htpasswd: the username must not contain a colon")
        return f"{user}:{hashed(password)}"

    sprig = sprig_functions(clock=lambda: now, entropy=randomness.bytes, randbelow=randomness.below)
    table: dict[str, Callable[..., Any]] = {
        **{f"sprig_{name}": function for name, function in sprig.items()},
        **{f"sprig_{name}": data.with_numbers(sprig[name]) for name in _SPRIG_JSON},
        "sprig_bcrypt": hashed,
        "sprig_htpasswd": htpasswd,
        **builtins.FUNCTIONS,
        **text.FUNCTIONS,
        **numbers.FUNCTIONS,
        **data.FUNCTIONS,
        **lookups.functions(),
        **KVLookups(lookups).functions(),
        **CatalogLookups(lookups).functions(),
        **VaultLookups(lookups).functions(),
        "sockaddr": lambda *words: sockaddr(lookups, *words),
        "scratch": lambda: scratch,
        "loop": loop,
        "timestamp": timestamp,
        "executeTemplate": ContextFunction(
            sync=_execute_template, capabilities=frozenset({"templates"})
        ),
        **{name: _failing_function(name, reason) for name, reason in unsupported.REASONS.items()},
    }
    patterns = tuple(denied)
    for name in table:
        if name not in unsupported.REASONS and is_denied(name, patterns):
            table[name] = _failing_function(name, "it is disabled by this node's function_denylist")
    return table


def is_denied(name: str, patterns: Iterable[str]) -> bool:
    """Whether a `function_denylist` covers a function. Its entries may be globs; Go's built-in functions are exempt."""
    return name not in BUILTIN_FUNCTIONS and any(
        fnmatch.fnmatchcase(name, pattern) for pattern in patterns
    )


def loop(first: Any, *end: Any) -> Sequence[int]:
    """Integers from 0 up to `first`, or from `first` up to `end`, exclusive. A bound may be a string."""
    bounds = [
        numbers.parse_int(bound) if isinstance(bound, str) else bound for bound in (first, *end)
    ]
    if len(bounds) > 2 or any(type(bound) is not int for bound in bounds):
        raise TemplateError("loop: expected one or two integers")
    sequence = range(*bounds)
    # A longer loop can only end with `break`, so it is never materialized.
    return sequence if sequence[limits.MAX_ITERATIONS :] else list(sequence)


def _execute_template(context: RenderContext, name: str, *values: Any) -> str:
    if len(values) > 1:
        raise TemplateError("executeTemplate: expected a template name and at most one value")
    return context.render_template(name, *values)


def _failing_function(name: str, reason: str) -> Callable[..., Any]:
    def reject(*_: Any) -> Any:
        raise TemplateError(f"{name}: {reason}")

    return reject
