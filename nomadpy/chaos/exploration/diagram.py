"""Draw a request's calls as a sequence diagram in plain text. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.chaos.exploration.attempts import Rival
from nomadpy.chaos.exploration.calls import ALONE, OVERLAPPING, RELEASED, Call, Step
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE, STAMPEDE
from nomadpy.faults.relay.messages import (
    DELAY_CALL,
    DELAY_REPLY,
    DELAYS,
    DROP,
    LOSE_REPLY,
    NO_REPLY,
    SHORT_REPLY,
)

MAX_ROWS = 24
_CLIENT = "client"
_MIN_COLUMN = 6
_DELIVERED = "delivered"
_MARKS = {
    DROP: "never arrived",
    KILL: "arrived, and the caller was killed",
    KILL_BEFORE: "the caller was killed first",
    LOSE_REPLY: "reply lost",
    SHORT_REPLY: "reply cut short",
    NO_REPLY: "no reply",
    DELAY_CALL: "held back",
    DELAY_REPLY: "reply held back",
    _DELIVERED: "delivered late",
}


class _Row(NamedTuple):
    call: Call
    failure: str = ""
    times: int = 1
    prefix: str = ""


def diagram(
    request: str,
    entry: str,
    response: str,
    steps: Sequence[Step],
    failure: str = "",
    rival: Rival | None = None,
) -> list[str]:
    """Return the lines. A failed call ends in an X. entry: the service that got the request, if known.

    failure: the trial's, because to a relay a kill is only a stalled call. rival: a second request, with which each
    line gets the number of its request.
    """
    entry = entry or (steps[0].call.caller if steps else "application")
    rows = [_Row(step.call, step.sighting.exchange.failure) for step in steps]
    if failure == STAMPEDE:
        calls = list(dict.fromkeys(step.call for step in steps))
        steps = sorted(steps, key=lambda step: calls.index(step.call))
    if rival:
        rows = _interleaved(steps, rival._replace(entry=rival.entry or entry))
    if failure in (KILL, KILL_BEFORE):
        rows = [row._replace(failure=failure) if row.failure else row for row in rows]
    rows = [_request_row(request, entry, response, "1: " if rival else ""), *_merged(rows)]
    shown, skipped_at = _window(rows)
    columns, width = {}, 0
    for name in dict.fromkeys(name for row in shown for name in row.call[:2]):
        columns[name] = width
        width += max(_MIN_COLUMN, len(name) + 2)
    heading = "".join(name.ljust(max(_MIN_COLUMN, len(name) + 2)) for name in columns)
    lines = [_line(row, columns) for row in shown]
    if len(shown) < len(rows):
        lines.insert(skipped_at, f"... {len(rows) - len(shown)} more calls")
    return [heading.rstrip(), *lines]


def _request_row(request: str, entry: str, response: str, prefix: str) -> _Row:
    return _Row(Call(_CLIENT, entry, f"{request} ({response or 'succeeded'})"), prefix=prefix)


def _interleaved(steps: Sequence[Step], rival: Rival) -> list[_Row]:
    """Return the rows of two requests, with the start of the second one and the end of a delay."""

    def rows_of(phase: int) -> list[_Row]:
        return [
            _Row(step.call, step.sighting.exchange.failure, prefix=_prefix(step, rival))
            for step in steps
            if step.sighting.phase == phase
        ]

    first = rows_of(ALONE)
    deliveries = []
    for row in (row for row in first if row.failure in DELAYS):
        caller, callee, label = row.call
        call = row.call if row.failure == DELAY_CALL else Call(callee, caller, f"reply to {label}")
        deliveries.append(row._replace(call=call, failure=_DELIVERED))
    second = _request_row(rival.name, rival.entry, rival.response, "2: ")
    return [*first, second, *rows_of(OVERLAPPING), *deliveries, *rows_of(RELEASED)]


def _prefix(step: Step, rival: Rival) -> str:
    """Once both requests are running, only an ID tells their calls apart."""
    phase = step.sighting.phase
    exchange = step.sighting.exchange
    if exchange.request_has_id and exchange.watched:
        return "1: " if exchange.watched == 1 else "2: "
    if phase == OVERLAPPING:
        return "2: "
    return "1: " if phase == ALONE or rival.is_finished else "1 or 2: "


def _merged(rows: Sequence[_Row]) -> list[_Row]:
    merged: list[_Row] = []
    for row in rows:
        # A repeated failure alternates between its kinds.
        if merged and _identity(merged[-1]) == _identity(row):
            merged[-1] = merged[-1]._replace(times=merged[-1].times + 1)
        else:
            merged.append(row)
    return merged


def _identity(row: _Row) -> tuple[object, ...]:
    return row.call, row.prefix, bool(row.failure), row.failure == _DELIVERED


def _window(rows: Sequence[_Row]) -> tuple[list[_Row], int]:
    """Return the request and the calls around the first failed one, and where to say that others are left out."""
    failed_at = next((index for index, row in enumerate(rows) if row.failure), 0)
    if rows[0].prefix:
        return _around_marks(rows)
    start = max(1, min(failed_at - MAX_ROWS // 2, len(rows) - MAX_ROWS + 1))
    shown = [rows[0], *rows[start : start + MAX_ROWS - 1]]
    return shown, 1 if start > 1 else len(shown)


def _around_marks(rows: Sequence[_Row]) -> tuple[list[_Row], int]:
    """Like `_window`, but keep both requests, and the calls nearest to them and to each failure."""
    marks = [i for i, row in enumerate(rows) if row.failure or row.call.caller == _CLIENT]
    nearest = sorted(range(len(rows)), key=lambda i: min(abs(i - mark) for mark in marks))
    shown = [rows[index] for index in sorted(nearest[: 2 * MAX_ROWS])]
    return shown, len(shown)


def _line(row: _Row, columns: dict[str, int]) -> str:
    cells = [" "] * (max(columns.values()) + 1)
    for column in columns.values():
        cells[column] = "|"
    source, target = columns[row.call.caller], columns[row.call.callee]
    for column in range(min(source, target) + 1, max(source, target)):
        cells[column] = "-"
    if source != target:
        is_rightward = target > source
        is_broken = row.failure not in ("", DELAY_REPLY, _DELIVERED)
        arrowhead = ">" if is_rightward else "<"
        cells[target - 1 if is_rightward else target + 1] = "X" if is_broken else arrowhead
    text = f"{''.join(cells)}  {row.prefix}{row.call.label}"
    if row.times > 1:
        text += f", {row.times} times"
    if row.failure:
        mark = _MARKS.get(row.failure, f"status {row.failure}")
        if row.times > 1 and row.failure not in DELAYS:
            mark = "failed"
        text += f"  <== {mark}"
    return text
