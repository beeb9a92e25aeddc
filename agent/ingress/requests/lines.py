"""Parse and sample the lines of the access log, whose format is in configuration.py. Pure."""

import collections
import re
import zlib
from collections.abc import Iterator
from urllib.parse import quote_from_bytes

from nomadpy.models.network.requests import CLIENT_CLOSED, MAX_PATH, LoggedRequest

SAMPLES_PER_S = 100
"""The lines that are parsed for each service and outcome."""
MILLISECOND = 10**6
SWITCHING_PROTOCOLS = 101
BAD_GATEWAY = 502
_ROUNDING_MS = 10

_LINE = re.compile(
    rb"(?P<peer>[\w.:]{1,45}) \S+ route:(?P<namespace>[\w.-]+):(?P<service>[\w.-]+):\d+/"
    rb"(?:(?P<alloc_id>[\w.-]+):)?\S+ (?P<status>-1|\d{1,3}) (?P<bytes>\d{1,18}) "
    rb'(?P<duration>-1|\d{1,12}) (?P<ended_by>\S)(?P<phase>\S)\S* (?P<method>\S+) "(?P<host>[\w.*-]*)" '
    rb'"(?P<path>\S*)" \S+ (?P<latency>-1|\d{1,12}) (?P<client>-|[\w.:]{1,45}) '
    rb"(?:timeout=(?P<timeout>-|\d{1,12}),(?P<client_errors>\S{1,20}) )?"
    rb"(?:(?P<body>-|events) )?(?P<time>\d{13})"
)
_ESCAPE = re.compile(rb'\\(["\\\]])')
_URL_CHARACTERS = "/%:@!$&'()*+,;=[]"
_METHODS = frozenset(
    b"GET HEAD POST PUT PATCH DELETE OPTIONS CONNECT TRACE QUERY "
    b"PROPFIND PROPPATCH MKCOL COPY MOVE LOCK UNLOCK REPORT".split()
)

Weighted = tuple[LoggedRequest, int]
"""A request, and the number of requests that it stands for."""


def parse_line(line: bytes) -> LoggedRequest | None:
    """Return a line's request, or None if it is malformed or matched no route."""
    fields = _LINE.fullmatch(line)
    if fields is None:
        return None
    status = int(fields["status"])
    duration_ms = max(int(fields["duration"]), 0)
    latency_ms = int(fields["latency"])
    if latency_ms < 0:
        # No instance responded. If the client left first, HAProxy logs a status that nobody received.
        latency_ms = duration_ms
        if status < 0 and fields["ended_by"] in (b"S", b"s"):
            # The instance dropped an upload, so HAProxy closed the connection without a response.
            status = BAD_GATEWAY
        elif fields["ended_by"] == b"C" or status < 0:
            status = CLIENT_CLOSED
    elif _broke_off(fields) and status != SWITCHING_PROTOCOLS:
        status = BAD_GATEWAY
    path = _ESCAPE.sub(rb"\1", fields["path"][:MAX_PATH])
    return LoggedRequest(
        time=int(fields["time"]) * MILLISECOND,
        namespace=fields["namespace"].decode(),
        service=fields["service"].decode(),
        client=fields["peer" if fields["client"] == b"-" else "client"].decode(),
        method=fields["method"].decode() if fields["method"] in _METHODS else "OTHER",
        host=fields["host"].decode(),
        path=quote_from_bytes(path, _URL_CHARACTERS)[:MAX_PATH],
        status=status,
        latency_ms=latency_ms,
        duration_ms=duration_ms,
        response_bytes=int(fields["bytes"]),
        alloc_id=(fields["alloc_id"] or b"").decode(),
    )


def _broke_off(fields: re.Match[bytes]) -> bool:
    """Return whether the instance closed or stalled in the middle of its body, which is how event streams normally end."""
    is_instances_fault = fields["ended_by"] in (b"S", b"s") or _timed_out(fields)
    return is_instances_fault and fields["phase"] == b"D" and fields["body"] == b"-"


def _timed_out(fields: re.Match[bytes]) -> bool:
    """HAProxy 3.0 blames the client for this. A client that really left has a connection error or a reset stream."""
    if fields["ended_by"] != b"C" or fields["client_errors"] != b"0,0" or fields["timeout"] == b"-":
        return False
    return int(fields["duration"]) - int(fields["latency"]) >= int(fields["timeout"]) - _ROUNDING_MS


def time_ns(line: bytes) -> int:
    """Return when a line's request ended, or 0 if the line is malformed."""
    digits = line[-13:]
    return int(digits) * MILLISECOND if digits.isdigit() else 0


def sample(lines: list[bytes]) -> Iterator[Weighted]:
    """Yield a stratified sample, whose weights add up to each service's requests and errors in each second.

    A busy service therefore cannot hide a quiet one, and successes cannot hide a rare error or slow request.
    """
    strata: dict[object, list[bytes]] = collections.defaultdict(list)
    for line in lines:
        try:
            _, _, server, status, _, duration_ms, state, _ = line.split(b" ", 7)
        except ValueError:
            continue
        second = line[-13:-3]
        took_a_second = len(duration_ms) > 3
        is_event_stream = line.endswith(b" events ", 0, -13)
        route = server.partition(b"/")[0]
        strata[route, status, state, is_event_stream, took_a_second, second].append(line)
    for similar in strata.values():
        stride = -(-len(similar) // SAMPLES_PER_S)
        for start in range(0, len(similar), stride):
            weight = min(stride, len(similar) - start)
            # A fixed position would always pick the same path of a client that cycles through several.
            position = start + zlib.crc32(similar[start], start) % weight
            if request := parse_line(similar[position]):
                yield request, weight
