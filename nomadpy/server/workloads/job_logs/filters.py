"""Validate the filters of a log request. Pure."""

import re
from datetime import UTC, datetime, timedelta

from nomadpy.hcl.durations import parse_duration
from nomadpy.models.calls.job_logs import JobLogsRead, NodeLogsRead
from nomadpy.models.envelope import ALL_NAMESPACES, DEFAULT_NAMESPACE
from nomadpy.runtime import regexp
from nomadpy.runtime.errors import InvalidRequestError

MAX_PATTERN_LENGTH = 1024
MAX_PATTERN_SIZE = 5000
"""RE2 instructions. In the worst case, a client runs each of them for every byte."""
_DAY_NS = 86_400 * 1_000_000_000
_DAYS = re.compile(r"([0-9]{1,5})d(.*)")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def node_request(request: JobLogsRead, now_ns: int) -> NodeLogsRead:
    """Return the request for clients, without a node ID. Raises InvalidRequestError."""
    namespace = request.options.namespace or DEFAULT_NAMESPACE
    if not request.job_id:
        raise InvalidRequestError("missing job ID; select a job with ?job=")
    if namespace == ALL_NAMESPACES:
        raise InvalidRequestError("logs cannot be read across namespaces; select one namespace")
    if request.follow and request.until:
        raise InvalidRequestError("follow and until are mutually exclusive")
    since_ns = moment_ns("since", request.since, now_ns) if request.since else 0
    until_ns = moment_ns("until", request.until, now_ns) if request.until else 0
    if until_ns and until_ns < since_ns:
        raise InvalidRequestError(
            f'until "{request.until}" is earlier than since "{request.since}"; durations count back from now'
        )
    _check_pattern(request.grep)
    return NodeLogsRead(
        node_id="",
        namespace=namespace,
        job_id=request.job_id,
        task=request.task,
        alloc_prefix=request.alloc,
        grep=request.grep,
        since_ns=since_ns,
        until_ns=until_ns,
        # These filters can leave out a stream's last lines.
        tail=0 if request.grep or until_ns else request.tail,
    )


def moment_ns(name: str, text: str, now_ns: int) -> int:
    """Parse a duration before now, such as `90m` or `2d`, or an ISO 8601 time, which defaults to UTC."""
    try:
        if re.match(r"[0-9]{4}-", text):
            timestamp = datetime.fromisoformat(text)
            elapsed = timestamp.replace(tzinfo=timestamp.tzinfo or UTC) - _EPOCH
            found_ns = elapsed // timedelta(microseconds=1) * 1000
        else:
            days = _DAYS.fullmatch(text)
            ago_ns = parse_duration((days[2] or "0") if days else text)
            if ago_ns < 0:
                raise ValueError(text)
            found_ns = now_ns - ago_ns - (int(days[1]) * _DAY_NS if days else 0)
    except ValueError:
        raise InvalidRequestError(
            f'invalid {name} "{text[:64]}": use a duration such as 90m or 2d, or a time such as '
            "2026-01-31T22:00:00Z"
        ) from None
    return min(max(found_ns, 1), 2**63 - 1)


def _check_pattern(text: str) -> None:
    if len(text) > MAX_PATTERN_LENGTH:
        raise InvalidRequestError(f"grep is longer than {MAX_PATTERN_LENGTH} characters")
    if text.lower().count(r"\p") > MAX_PATTERN_SIZE // 250:
        raise InvalidRequestError("grep has too many Unicode classes; use a simpler pattern")
    try:
        size = regexp.compile_pattern(text).size
    except ValueError as error:
        raise InvalidRequestError(f"invalid grep: {error}") from None
    if size > MAX_PATTERN_SIZE:
        raise InvalidRequestError(
            "grep is too complex; use fewer counted repetitions and Unicode classes"
        )
