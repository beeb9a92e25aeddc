"""Match a request's raw path to a route.

The path is split at slashes before it is decoded, so that names can contain any character: `shop%2Fplan` is one name, and
`shop/plan` is the `plan` route of `shop`.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import unquote

from nomadpy.api.context import AnyRoute
from nomadpy.api.messages import Request

ANY_PATH = r"/{rest:[\s\S]*}"
"""The catch-all pattern that is registered with aiohttp."""

_SUBJECT = len("/v1/node".split("/"))
_NAME = re.compile(r"\{(\w+)(?::\.([*+]))?\}")


class Found(NamedTuple):
    """The routes for a path by method (`*` matches any), and its decoded parameters."""

    by_method: dict[str, AnyRoute]
    names: dict[str, str]


class _Pattern(NamedTuple):
    """A route pattern. `parts` are literals or {parameters}. `tail` captures the rest of the path, which needs at least `least`
    characters.
    """

    parts: tuple[str, ...]
    tail: str
    least: int
    by_method: dict[str, AnyRoute]


class Router:
    """The route table. A path looks like `/v1/node/{id}`, and can end in `{path:.*}` or `{path:.+}` to capture the rest."""

    def __init__(self, routes: Iterable[AnyRoute]) -> None:
        by_path: dict[str, dict[str, AnyRoute]] = {}
        for route in routes:
            for method in route.methods.split():
                by_path.setdefault(route.path, {})[method] = route
        self._exact = {path: handlers for path, handlers in by_path.items() if "{" not in path}
        patterns = [_pattern(path, handlers) for path, handlers in by_path.items() if "{" in path]
        # The longer literal prefix wins: /v1/node/pool/{name} before /v1/node/{id}/drain.
        patterns.sort(key=lambda pattern: -_literal_count(pattern.parts))
        # A request tries only the patterns of its subject, such as /v1/node, and those that have none.
        self._general = [
            pattern for pattern in patterns if _literal_count(pattern.parts) < _SUBJECT
        ]
        self._by_subject = {
            subject: [pattern for pattern in patterns if pattern.parts[:_SUBJECT] == subject]
            + self._general
            for subject in {
                pattern.parts[:_SUBJECT] for pattern in patterns if pattern not in self._general
            }
        }

    def find(self, raw_path: str) -> Found | None:
        """Return the route of a path in its encoded form, or None."""
        handlers = self._exact.get(raw_path)
        if handlers is not None:
            return Found(handlers, {})
        sent = raw_path.split("/")
        parts = [unquote(part) for part in sent]
        if "%" in raw_path and not any("/" in part for part in parts):
            handlers = self._exact.get("/".join(parts))
            if handlers is not None:
                return Found(handlers, {})
        for pattern in self._by_subject.get(tuple(parts[:_SUBJECT]), self._general):
            names = _match(pattern, parts, sent)
            if names is not None:
                return Found(pattern.by_method, names)
        return None


def raw_tail(request: Request, parts: int) -> str:
    """Return the raw path without its first `parts` segments: /v1/job/a%2Fb/plan and 2 give `a%2Fb/plan`."""
    return request.rel_url.raw_path.split("/", parts + 1)[-1]


def _pattern(path: str, by_method: dict[str, AnyRoute]) -> _Pattern:
    *parts, last = path.split("/")
    match = _NAME.fullmatch(last)
    if match is not None and match[2]:
        return _Pattern(tuple(parts), match[1], 1 if match[2] == "+" else 0, by_method)
    return _Pattern((*parts, last), "", 0, by_method)


def _literal_count(parts: tuple[str, ...]) -> int:
    """Return the number of literal segments before the first parameter."""
    return next((at for at, part in enumerate(parts) if part.startswith("{")), len(parts))


def _match(pattern: _Pattern, parts: list[str], sent: list[str]) -> dict[str, str] | None:
    length = len(pattern.parts)
    if len(parts) <= length if pattern.tail else len(parts) != length:
        return None
    names: dict[str, str] = {}
    for expected, part in zip(pattern.parts, parts, strict=False):
        if expected.startswith("{"):
            if not part:
                return None
            names[expected[1:-1]] = part
        elif expected != part:
            return None
    if pattern.tail:
        rest = unquote("/".join(sent[length:]))
        if len(rest) < pattern.least:
            return None
        names[pattern.tail] = rest
    return names
