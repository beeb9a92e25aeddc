"""Iterate over events and log lines, resuming after a lost connection without gaps or duplicates."""

from collections import Counter
from collections.abc import Generator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode

import msgspec

from nomadpy.api_client.client import Query
from nomadpy.models import gotime
from nomadpy.models.base import Wire
from nomadpy.models.event import Event
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import (
    DefiniteError,
    EventsGoneError,
    NotFoundError,
    PermissionDeniedError,
)
from nomadpy.sdk._constructors import nanoseconds
from nomadpy.sdk._errors import warn
from nomadpy.sdk._results import LogLine
from nomadpy.sdk._transport import Transport


class _EventBatch(Wire, frozen=True, kw_only=True):
    index: int = 0
    events: tuple[Event, ...] = ()
    missed_until: int = 0


def events(transport: Transport, topics: tuple[str, ...], index: int) -> Generator[Event]:
    """See Client.events."""
    path = "/v1/event/stream?" + urlencode([("topic", topic) for topic in topics])
    with closing(transport.lines(path, lambda: {"index": index})) as lines:
        for line in lines:
            if line.startswith(b"Permission denied"):
                raise PermissionDeniedError("The token can no longer read these events.")
            try:
                batch = msgspec.json.decode(line, type=_EventBatch)
            except msgspec.ValidationError as error:
                raise DefiniteError(f"Cannot decode an event: {error}") from None
            except msgspec.DecodeError:
                # The server is closing the stream. The next connection reports whether events were lost.
                continue
            if batch.missed_until:
                raise EventsGoneError(
                    f"Events up to index {batch.missed_until} are no longer available. "
                    f"Reread what you track, and resume with index={batch.missed_until + 1}.",
                    index=batch.missed_until + 1,
                )
            yield from batch.events
            if batch.index:
                index = batch.index + 1


class _LogCursor:
    """Recognizes lines that an earlier connection delivered. Lines of one write share a timestamp."""

    def __init__(self, since_ns: int) -> None:
        self._since_ns = since_ns
        self._latest: dict[tuple[str, ...], tuple[int, int]] = {}
        """For each output stream, its latest timestamp and the number of lines with it."""
        self._delivered = self._latest.copy()
        self._replayed: Counter[tuple[str, ...]] = Counter()

    def resume(self) -> str | None:
        """Start a connection, and return its `since`."""
        self._delivered, self._replayed = self._latest.copy(), Counter()
        since_ns = min((time_ns for time_ns, _ in self._latest.values()), default=self._since_ns)
        since = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=since_ns // 1000)
        return since.isoformat() if since_ns > 0 else None

    def is_new(self, source: tuple[str, ...], time_ns: int) -> bool:
        if source in self._delivered:
            self._replayed[source] += time_ns == self._delivered[source][0]
            if (time_ns, self._replayed[source]) <= self._delivered[source]:
                return False
            del self._delivered[source]
        latest_ns, count = self._latest.get(source, (0, 0))
        self._latest[source] = (time_ns, count + 1 if time_ns == latest_ns else 1)
        return True


def logs(
    transport: Transport, query: Query, since: datetime | timedelta | None
) -> Generator[LogLine]:
    """See Client.logs."""
    if isinstance(since, datetime):
        cursor = _LogCursor(round(since.timestamp() * 1e6) * 1000)
    else:
        cursor = _LogCursor(
            0 if since is None else SystemClock.now_ns() - nanoseconds(since, "since")
        )
    with closing(
        transport.lines("/v1/jobs/logs", lambda: {**query, "since": cursor.resume()})
    ) as lines:
        for record in map(msgspec.json.decode, lines):
            if "Time" in record:
                line = msgspec.convert(record, LogLine)
                if cursor.is_new(
                    (line.alloc_id, line.task, line.stream), gotime.to_ns(record["Time"])
                ):
                    yield line
            elif summary := record.get("Summary"):
                if not summary["JobExists"] and not summary["Allocations"]:
                    raise NotFoundError(
                        f'Job "{query["job"]}" not found. Check its ID and the namespace.'
                    )
                if query["task"] and summary["Tasks"] and query["task"] not in summary["Tasks"]:
                    warn(
                        f'Task "{query["task"]}" has no logs. These do: {", ".join(summary["Tasks"])}'
                    )
                if not query["follow"]:
                    return
            elif node := record.get("Unreachable"):
                warn(
                    f"Logs on node {node['NodeName'] or '(hidden)'} may be missing: {node['Reason']}"
                )
            elif "Error" in record and not query["follow"]:
                raise DefiniteError(f"Error reading logs: {record['Error']}")
            else:
                # A follower reconnects after an error, and is rejected then if the cause is permanent.
                warn(record.get("Warning") or record.get("Error", ""))
