"""Parse a Traefik router's rule into route prefixes. Pure."""

import re

from nomadpy.models.network.ingress import (
    ANY_HOST,
    EXACT,
    MAX_PREFIXES,
    is_valid_host,
    is_valid_path,
)

MAX_LENGTH = 8192
MAX_DEPTH = 8
_TOKEN = re.compile(r'`[^`]*`|"[^"\\]*"|[A-Za-z]+|&&|\|\||\S')

_Match = tuple[str, str]
"""A host and a path, where "" matches any."""


class TagError(ValueError):
    """A tag cannot be honored. The message never has a middleware's settings, which may be credentials."""


def checked_prefix(host: str, path: str) -> str:
    """Return a route prefix. An empty host or path matches any. Raises TagError."""
    if "${" in host + path:
        raise TagError(f'"{(host + path)[:100]}" has a variable that only the client can resolve')
    if host and not is_valid_host(host):
        raise TagError(f"{host[:100]!r} is not a valid host name")
    if path and not is_valid_path(path):
        raise TagError(f"{path[:100]!r} is not a supported path prefix")
    return (host.lower() or ANY_HOST) + (path or "/")


def prefixes_of(rule: str, *, exact_paths: bool = False) -> list[str]:
    """Return the prefixes of a rule with `Host`, `PathPrefix`, `&&`, `||` and parentheses, and `Path` if `exact_paths`. Raises TagError."""
    if len(rule) > MAX_LENGTH:
        raise TagError(f"the rule is longer than {MAX_LENGTH} characters")
    parser = _Parser(
        rule, ("Host", "PathPrefix", "Path") if exact_paths else ("Host", "PathPrefix")
    )
    matches = parser.alternatives(0)
    parser.expect("")
    prefixes = (
        checked_prefix(host, path.removesuffix(EXACT)) + EXACT * path.endswith(EXACT)
        for host, path in matches
    )
    return list(dict.fromkeys(prefixes))


def enclosing_prefix(host: str, path: str) -> str:
    """Return a valid prefix that matches at least what a host and a path do. Either can be a pattern or have variables."""
    if not is_valid_path(path):
        literal = re.match(r"(?:/[\w~@:=,%-]+)*/?", path[:256], re.ASCII)
        start = literal[0] if literal and not _has_alternatives(path) else ""
        # A quantifier makes the character before it optional.
        path = start[:-1] if re.match(r"[?*]|\{\d", path[len(start) :]) else start
    return (host.lower() if is_valid_host(host) else ANY_HOST) + (path or "/")


def _has_alternatives(pattern: str) -> bool:
    return "|" in re.sub(r"\([^()]*\)", "", re.sub(r"\\.", "", pattern))


def enclosing_prefixes(rule: str) -> list[str]:
    """Return prefixes that match at least the requests that any rule does, even an invalid one."""
    parser = _LenientParser(rule if len(rule) <= MAX_LENGTH else "", ())
    try:
        matches = parser.alternatives(0)
        parser.expect("")
    except TagError:
        matches = [("", "")]
    return list(dict.fromkeys(enclosing_prefix(host, path) for host, path in matches))


class _Parser:
    def __init__(self, rule: str, matchers: tuple[str, ...]) -> None:
        self._matchers = matchers
        self._tokens = ["", *reversed(_TOKEN.findall(rule))]

    def expect(self, token: str) -> None:
        if not self._accept(token):
            raise TagError(f"the rule has a syntax error at {self._tokens[-1][:40]!r}")

    def alternatives(self, depth: int) -> list[_Match]:
        matches = self._conjunction(depth)
        while self._accept("||"):
            matches += self._conjunction(depth)
            _check_count(len(matches))
        return matches

    def _conjunction(self, depth: int) -> list[_Match]:
        matches = self._matcher(depth)
        while self._accept("&&"):
            right = self._matcher(depth)
            _check_count(len(matches) * len(right))
            matches = [self._both(a, b) for a in matches for b in right]
        return matches

    def _both(self, left: _Match, right: _Match) -> _Match:
        return _only(left[0], right[0]), _only(left[1], right[1])

    def _matcher(self, depth: int) -> list[_Match]:
        if depth < MAX_DEPTH and self._accept("("):
            matches = self.alternatives(depth + 1)
            self.expect(")")
            return matches
        name = self._tokens[-1]
        if not any(map(self._accept, self._matchers)):
            raise TagError(
                f"the rule uses {name[:40]!r}; only Host, Path and PathPrefix are supported"
            )
        values = self._arguments()
        if name == "Host":
            return [(value, "") for value in values]
        for value in values:
            checked_prefix("", value)
        return [("", value + (EXACT if name == "Path" else "")) for value in values]

    def _arguments(self) -> list[str]:
        self.expect("(")
        values = [self._string()]
        while self._accept(","):
            values.append(self._string())
        self.expect(")")
        return values

    def _string(self) -> str:
        if len(self._tokens[-1]) < 3 or self._tokens[-1][0] not in '`"':
            raise TagError("the rule has a matcher without a quoted value")
        return str(self._tokens.pop()[1:-1])

    def _accept(self, token: str) -> bool:
        matches = self._tokens[-1] == token
        if matches and token:
            self._tokens.pop()
        return bool(matches)


class _LenientParser(_Parser):
    """Treats each condition that routes cannot express as true."""

    def _both(self, left: _Match, right: _Match) -> _Match:
        return left[0] or right[0], max(left[1], right[1], key=len)

    def _matcher(self, depth: int) -> list[_Match]:
        if depth < MAX_DEPTH and self._accept("!"):
            self._matcher(depth + 1)
            return [("", "")]
        name = self._tokens[-1]
        if not name.isalpha():
            return super()._matcher(depth)
        self.expect(name)
        values = self._arguments()
        if name == "Host":
            return [(value, "") for value in values]
        if name in ("Path", "PathPrefix"):
            return [("", value) for value in values]
        if name == "PathRegexp":
            # The empty group keeps a pattern such as /a.b from being read as a plain path.
            return [("", f"{value[1:]}()" if value[0] == "^" else "") for value in values]
        return [("", "")]


def _only(left: str, right: str) -> str:
    if left and right:
        raise TagError("the rule joins two matchers of the same kind with &&")
    return left or right


def _check_count(count: int) -> None:
    if count > MAX_PREFIXES:
        raise TagError(f"the rule has more than {MAX_PREFIXES} combinations of host and path")
