"""Find the newest requests that match a filter in the access log's files. Blocking."""

import itertools
import re
from collections.abc import Sequence
from pathlib import Path

from nomadpy.agent.ingress.backends import backend_name
from nomadpy.agent.ingress.requests.files import read_backward
from nomadpy.agent.ingress.requests.lines import BAD_GATEWAY, parse_line, time_ns
from nomadpy.models.network.request_paths import path_group
from nomadpy.models.network.requests import (
    CLIENT_CLOSED,
    LoggedRequest,
    NodeMatches,
    NodeSearchRequest,
)
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.units import SECOND

MAX_PARSED = 50_000
"""The lines that one search may parse, which takes about half a second."""
_DISORDER_NS = SECOND // 4
"""HAProxy's threads write their lines slightly out of order."""


def search(paths: Sequence[Path], query: NodeSearchRequest) -> NodeMatches:
    """Search the files, which are given newest first. If the last one exists, older ones may have been deleted."""
    may_match = _prefilter(query).match
    matches: list[LoggedRequest] = []
    parsed = 0
    oldest_ns = 0
    for lines in itertools.chain.from_iterable(map(read_backward, paths)):
        for line in filter(may_match, lines):
            if not query.after_ns < time_ns(line) <= query.until_ns:
                continue
            parsed += 1
            request = parse_line(line)
            if request is not None and _matches(request, query):
                matches.append(request)
            if len(matches) > query.limit or parsed > MAX_PARSED:
                newest = tuple(matches[: query.limit])
                return NodeMatches(requests=newest, complete_since_ns=time_ns(line))
        oldest_ns = next(filter(None, map(time_ns, reversed(lines))), oldest_ns)
        if 0 < oldest_ns < query.after_ns - _DISORDER_NS:
            return NodeMatches(requests=tuple(matches))
    return NodeMatches(
        requests=tuple(matches), complete_since_ns=oldest_ns if exists(paths[-1]) else 0
    )


def _prefilter(query: NodeSearchRequest) -> re.Pattern[bytes]:
    """Select the query's services, and rule out most other lines that do not match without parsing them."""
    backends = "|".join(
        re.escape(backend_name("route", query.namespace, service)) for service in query.services
    )
    statuses = "|".join(re.escape(status).replace("x", ".") for status in query.statuses)
    if _has_status(CLIENT_CLOSED, query):
        statuses = r"\S+"
    elif _has_status(BAD_GATEWAY, query):
        statuses += r"|-1|\d+(?= \d+ \S+ [SsC]D)"
    duration = rf"\S{{{len(str(query.min_latency_ms))},}}"
    word = max(query.path.removesuffix("...").split(":id"), key=len)
    path = f".*{re.escape(word)}" if re.fullmatch(r"[\w/.-]+", word) else ""
    return re.compile(rf"\S+ \S+ (?:{backends}):\S+ (?:{statuses}) \d+ {duration} {path}".encode())


def _has_status(status: int, query: NodeSearchRequest) -> bool:
    wanted = query.statuses
    return not wanted or str(status) in wanted or f"{status // 100}xx" in wanted


def _matches(request: LoggedRequest, query: NodeSearchRequest) -> bool:
    return (
        _has_status(request.status, query)
        and request.latency_ms >= query.min_latency_ms
        and (request.path.startswith(query.path) or path_group(request.path).startswith(query.path))
    )
