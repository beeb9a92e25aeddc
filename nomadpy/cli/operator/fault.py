"""`operator fault`: have a node of the cluster break itself for a time; list and stop such faults."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from typing import Any

from nomadpy.cli.command import JSON, VERBOSE, Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.node.faults import FORMS, FaultApi, parse_fault
from nomadpy.cli.output import duration, parse_duration, say, table
from nomadpy.clock import SystemClock
from nomadpy.printable import one_line

LENGTH = "NOMADPY_FAULT_S"
"""The variable with which `nomadpy chaos` tells a command how many seconds its fault lasts."""
LOOK_EVERY_S = 0.2
LOOK_S = 2.0
LEAD_S = 0.5
"""Some faults strike this long after the node's answer."""
OVERDUE_S = 70.0
"""How long a fault may be listed after its time. An agent has a minute to end for a restart."""
_STOPS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@command(
    "operator fault [options] <fault>",
    f"Have a node break itself for a time, and undo that by its own timer: {FORMS}. NODE may be `leader`. The node's "
    "configuration must allow it in its block chaos, and the token needs the capability inject-faults.",
    flags=(
        text("for", "How long, from 1s to 5m; 5s without the flag.", "duration"),
        Flag("wait", "Return when the fault has ended. Ctrl-C then stops the fault."),
        many("fallback", "Another agent to ask when that of -address does not answer.", "addr"),
    ),
    operands=(1, 1),
)
def fault(call: Call) -> int:
    """Find the node, and ask it."""
    wanted = parse_fault(call.operand())
    if wanted is None:
        raise UsageError(f'"{call.operand()}" is no fault: use {FORMS}')
    words = call.options.text("for") or f"{os.environ.get(LENGTH, '5')}s"
    duration_ns = parse_duration(words)
    if duration_ns is None or duration_ns <= 0:
        raise UsageError(f'-for "{words}" is not a duration such as 5s')
    signals: list[int] = []
    if call.options.on("wait"):
        for number in _STOPS:
            signal.signal(number, lambda got, _: signals.append(got))
    settings, fallbacks = call.client.settings, call.options.many("fallback")
    asked_at = SystemClock().monotonic()
    begun = FaultApi(settings, fallbacks).begin(wanted, duration_ns)
    # A fault may strike before the node answers, so `nomadpy chaos` counts from the request.
    say(_named(begun) + (f", asked at {asked_at:.6f}" if LENGTH in os.environ else ""))
    if call.options.on("wait"):
        _await_end(FaultApi(settings, fallbacks, LOOK_S), begun, duration_ns / 1e9, signals)
        if LENGTH in os.environ:
            # Python drops its handlers while it exits. `nomadpy chaos` would take a death by signal for a fault that goes on.
            for number in _STOPS:
                signal.signal(number, signal.SIG_IGN)
    return 0


def _await_end(api: FaultApi, begun: Any, for_s: float, signals: list[int]) -> None:
    """Until the fault leaves the list; where no server lists it, until its time is up. A signal stops it."""
    clock, pause = SystemClock(), threading.Event()
    due = clock.monotonic() + LEAD_S + for_s
    listed_by = ""
    while clock.monotonic() < due + OVERDUE_S:
        try:
            listed = any(one["ID"] == begun.get("ID") for one in api.listed()["Faults"])
        except CliError:
            listed, listed_by = False, ""
        if listed:
            listed_by = api.address
        elif listed_by == api.address or clock.monotonic() >= due:
            return
        if signals and begun["Fault"] == "kill-task":
            return
        if signals and listed:
            with contextlib.suppress(CliError):
                api.stop(begun["ID"])
                return
        pause.wait(LOOK_EVERY_S)
    raise CliError(f"{_named(begun)} still runs {OVERDUE_S:g} s after its time: see the node's log")


@command(
    "operator fault list [options]",
    "List the faults that nodes carry out now.",
    flags=(JSON, VERBOSE),
)
def list_faults(call: Call) -> int:
    """One row for each."""
    found = FaultApi(call.client.settings).listed()["Faults"]
    if not call.formatted(found):
        rows = [
            [
                f["ID"][: call.id_length],
                f["Node"],
                f["Fault"],
                f["Amount"] or "-",
                duration(f["Remaining"]),
            ]
            for f in found
        ]
        say(table("ID|Node|Fault|Amount|Ends in", rows) if rows else "No faults run")
    return 0


@command(
    "operator fault stop [options] [<fault-id>]",
    "Undo a running fault before its time is up, by its id or the beginning of that. The token needs the capability "
    "inject-faults.",
    flags=(Flag("all", "Stop all running faults."),),
    operands=(0, 1),
)
def stop(call: Call) -> int:
    """Stop each, also when one of them fails."""
    prefix = call.operand()
    if bool(prefix) == call.options.on("all"):
        raise UsageError("Give either the id of a fault or -all")
    api = FaultApi(call.client.settings)
    found = [one for one in api.listed()["Faults"] if one["ID"].startswith(prefix)]
    if prefix and len(found) != 1:
        raise CliError(
            f'{len(found)} running faults have an id that begins with "{prefix}": see `nomadpy operator fault list`'
        )
    failures = []
    for one in found:
        try:
            say(f"{_named(api.stop(one['ID']))} is undone")
        except CliError as error:
            failures.append(str(error))
    if failures:
        raise CliError("\n".join(failures))
    if not found:
        say("No faults run")
    return 0


def _named(found: Any) -> str:
    return one_line(f"{found['Node']}: {found['Fault']}")
