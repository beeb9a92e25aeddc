"""Monitors a drain, with a live display on a terminal and one line per event otherwise."""

import sys
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.node.status import drain_progress, why_it_stays
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, short, stamp
from nomadpy.cli.core.terminal import Line, LiveBlock, Span, is_terminal, wants_color
from nomadpy.cli.progress.follow import INTERRUPTED
from nomadpy.cli.progress.rollout import clock_text
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]
_MAX_LISTED = 8
"""The number of remaining allocations that the live display lists."""


def follow_drain(call: Call, identity: str) -> int:
    """Monitor a drain until it finishes. Raises CliError if the user interrupts, which does not cancel the drain."""
    live = is_terminal(sys.stdout) and not call.options.on("verbose")
    view = _Live(identity, color=wants_color(call.options, sys.stdout)) if live else _Lines()
    view.begin(identity)
    try:
        node = _wait_for_drain(call.client, identity, view)
    except KeyboardInterrupt as cause:
        view.close()
        resume_command = format_command(
            call.client.settings, "node drain", ["-monitor", short(identity)]
        )
        end = format_command(call.client.settings, "node drain", ["-disable", short(identity)])
        raise CliError(
            "Stopped monitoring. The drain is still in progress.\n"
            f"To resume monitoring, run: {resume_command}\n"
            f"To cancel the drain, run: {end}",
            status=INTERRUPTED,
        ) from cause
    finally:
        view.close()
    last = (node.get("LastDrain") or {}).get("Status") or "complete"
    view.over(f'Drain of node "{short(identity)}" is {last}')
    event = (node.get("Events") or [{}])[-1]
    if groups := (event.get("Details") or {}).get("below_availability"):
        say(
            f"    The deadline forced these groups below their minimum availability: {one_line(groups)}"
        )
    return 0


def _wait_for_drain(client: Client, identity: str, view: _Lines | _Live) -> Row:
    index, reader = 0, RetryingReader(client, view.say)
    while True:
        node, index = reader.get_indexed(
            f"/v1/node/{identity}",
            {"index": index, "wait": "2s"} if index else None,
            doing="querying node",
        )
        allocs = reader.get(f"/v1/node/{identity}/allocations", doing="querying allocations")
        progress = drain_progress(client, node)
        view.show(sorted(allocs, key=lambda a: str(a["Name"])), progress)
        if not node.get("DrainStrategy"):
            return node  # type: ignore[no-any-return]


def _remaining_count(allocs: list[Row], progress: Row) -> int:
    if progress:
        return len(progress.get("Allocations") or []) + int(progress["Hidden"])
    return sum(a["ClientStatus"] not in CLIENT_TERMINAL for a in allocs)


def _alloc_label(alloc: Row) -> str:
    return f'Alloc "{short(alloc["ID"])}" ({one_line(alloc["JobID"])})'


class _Lines:
    """Prints one line per change."""

    def __init__(self) -> None:
        self._before = ""
        self._seen: dict[str, str] = {}
        self._printed: dict[str, str] = {}

    def begin(self, identity: str) -> None:
        say(
            f'==> {stamp()}: Monitoring node "{short(identity)}": Ctrl-C to detach without canceling the drain'
        )

    def show(self, allocs: list[Row], progress: Row) -> None:
        for alloc in allocs:
            state = f"{alloc['DesiredStatus']}/{alloc['ClientStatus']}"
            known = self._seen.get(alloc["ID"])
            self._seen[alloc["ID"]] = state
            if known not in (None, state):
                say(f"    {stamp()}: {_alloc_label(alloc)}: {known} -> {state}")
        remaining = _remaining_count(allocs, progress)
        text = f"{remaining} allocation{'' if remaining == 1 else 's'} left"
        if text != self._before and (progress or not self._printed):
            say(f"    {stamp()}: {text}")
            self._before = text
        for alloc in progress.get("Allocations") or []:
            if self._printed.get(alloc["ID"]) != alloc["Description"]:
                self._printed[alloc["ID"]] = alloc["Description"]
                say(f"    {stamp()}: {_alloc_label(alloc)}: {why_it_stays(alloc)}")

    def say(self, text: str) -> None:
        say(f"    {stamp()}: {text}")

    def close(self) -> None:
        """Do nothing, because there is nothing to close."""

    def over(self, text: str) -> None:
        say(f"==> {stamp()}: {text}")


class _Live:
    """A live display of the remaining allocations and why each is still on the node."""

    def __init__(self, identity: str, *, color: bool) -> None:
        self._now = SystemClock().monotonic
        self._started_s = self._now()
        self._title = f'Node "{short(identity)}" drains'
        self._peak_count = 0
        self._count = ""
        self._waits: list[str] = []
        self._block = LiveBlock(self._lines, color=color)

    def begin(self, identity: str) -> None:
        """Do nothing, because the display has already started."""

    def show(self, allocs: list[Row], progress: Row) -> None:
        remaining = _remaining_count(allocs, progress)
        self._peak_count = max(self._peak_count, remaining)
        self._count = (
            f"{self._peak_count - remaining} of {self._peak_count} allocations moved or stopped"
        )
        waiting = progress.get("Allocations") or []
        overflow = [f"and {len(waiting) - _MAX_LISTED} more"] if len(waiting) > _MAX_LISTED else []
        self._waits = [
            f"{_alloc_label(alloc)}: {why_it_stays(alloc)}" for alloc in waiting[:_MAX_LISTED]
        ] + overflow

    def say(self, text: str) -> None:
        self._block.above(text)

    def close(self) -> None:
        self._waits = []
        self._block.close()

    def over(self, text: str) -> None:
        say(f"{text} after {clock_text(self._now() - self._started_s)}")

    def _lines(self, _columns: int) -> list[Line]:
        head = [
            Span(self._title, "bold"),
            Span(f"  {clock_text(self._now() - self._started_s)}", "dim"),
        ]
        lines: list[Line] = [head]
        if self._count:
            lines.append([Span(f"  {self._count}")])
        return lines + [[Span(f"    {one_line(text)}", "dim")] for text in self._waits]
