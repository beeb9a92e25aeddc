"""Draw a request's calls as a sequence diagram in plain text. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from nomadpy.chaos.exploration.calls import Call, Step
from nomadpy.chaos.exploration.trials import KILL, KILL_BEFORE
from nomadpy.faults.relay.messages import DROP, LOSE_REPLY, NO_REPLY, SHORT_REPLY

MAX_ROWS = 24
_CLIENT = "client"
_MIN_COLUMN = 6
_MARKS = {
    DROP: "never arrived",
    KILL: "arrived, and the caller was killed",
    KILL_BEFORE: "the caller was killed first",
    LOSE_REPLY: "reply lost",
    SHORT_REPLY: "reply cut short",
    NO_REPLY: "no reply",
}


class _Row(NamedTuple):
    call: Call
    failure: str = ""
    times: int = 1


def diagram(
    request: str, entry: str, response: str, steps: Sequence[Step], failure: str = ""
) -> list[str]:
    """Return the lines. A failed call ends in an X. entry: the service that got the request, if known.

    failure: the trial's, because to a relay a kill is only a stalled call.
    """
    rows = _merged([_Row(step.call, step.sighting.exchange.failure) for step in steps])
    if failure in (KILL, KILL_BEFORE):
        rows = [row._replace(failure=failure) if row.failure else row for row in rows]
    entry = entry or (rows[0].call.caller if rows else "application")
    rows.insert(0, _Row(Call(_CLIENT, entry, f"{request} ({response or 'succeeded'})")))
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


def _merged(rows: Sequence[_Row]) -> list[_Row]:
    merged: list[_Row] = []
    for row in rows:
        # A repeated failure alternates between its kinds.
        if merged and merged[-1].call == row.call and bool(merged[-1].failure) == bool(row.failure):
            merged[-1] = merged[-1]._replace(times=merged[-1].times + 1)
        else:
            merged.append(row)
    return merged


def _window(rows: Sequence[_Row]) -> tuple[list[_Row], int]:
    """Return the request and the calls around the first failed one, and where to say that others are left out."""
    failed_at = next((index for index, row in enumerate(rows) if row.failure), 0)
    start = max(1, min(failed_at - MAX_ROWS // 2, len(rows) - MAX_ROWS + 1))
    shown = [rows[0], *rows[start : start + MAX_ROWS - 1]]
    return shown, 1 if start > 1 else len(shown)


def _line(row: _Row, columns: dict[str, int]) -> str:
    cells = [" "] * (max(columns.values()) + 1)
    for column in columns.values():
        cells[column] = "|"
    source, target = columns[row.call.caller], columns[row.call.callee]
    for column in range(min(source, target) + 1, max(source, target)):
        cells[column] = "-"
    if source != target:
        is_rightward = target > source
        arrowhead = ">" if is_rightward else "<"
        cells[target - 1 if is_rightward else target + 1] = "X" if row.failure else arrowhead
    text = f"{''.join(cells)}  {row.call.label}"
    if row.times > 1:
        text += f", {row.times} times"
    if row.failure:
        mark = "failed" if row.times > 1 else _MARKS.get(row.failure, f"status {row.failure}")
        text += f"  <== {mark}"
    return text
