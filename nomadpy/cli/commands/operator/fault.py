"""The `operator fault` commands, which inject, list, and stop temporary faults on nodes."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.node.faults import FORMS, FaultApi, parse_fault
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many, text
from nomadpy.cli.core.output import duration, parse_duration, say, table
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

LENGTH = "NOMADPY_FAULT_S"
"""The environment variable that `nomadpy chaos` uses to pass the fault duration, in seconds."""
LOOK_EVERY_S = 0.2
LOOK_S = 2.0
LEAD_S = 0.5
"""Some faults take effect this long after the node responds."""
OVERDUE_S = 70.0
"""How long a fault can stay listed past its duration. A restarting agent has a minute to exit."""
_STOPS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@command(
    "operator fault [options] <fault>",
    "Inject a temporary fault on a node. The node reverts the fault when its timer expires.\n\n"
    f"The fault is one of {FORMS}. NODE can be `leader`.\n\n"
    "The chaos block in the node's configuration must allow the fault, and your token needs the "
    "inject-faults capability.",
    flags=(
        text("for", "The fault's duration, from 1s to 5m. Defaults to 5s.", "duration"),
        Flag("wait", "Wait for the fault to end. Pressing Ctrl-C stops the fault."),
        many("fallback", "Another agent to try if the one at -address does not respond.", "addr"),
    ),
    operands=(1, 1),
)
def fault(call: Call) -> int:
    """Inject a temporary fault on a node."""
    fault = parse_fault(call.operand())
    if fault is None:
        raise UsageError(f'Unknown fault "{call.operand()}". Use {FORMS}')
    words = call.options.text("for") or f"{os.environ.get(LENGTH, '5')}s"
    duration_ns = parse_duration(words)
    if duration_ns is None or duration_ns <= 0:
        raise UsageError(f'-for must be a duration such as 5s, not "{words}"')
    signals: list[int] = []
    if call.options.on("wait"):
        for number in _STOPS:
            signal.signal(number, lambda received, _: signals.append(received))
    settings, fallbacks = call.client.settings, call.options.many("fallback")
    requested_at = SystemClock().monotonic()
    injected = FaultApi(settings, fallbacks).begin(fault, duration_ns)
    # A fault can take effect before the node responds, so `nomadpy chaos` measures from the request.
    say(_describe(injected) + (f", asked at {requested_at:.6f}" if LENGTH in os.environ else ""))
    if call.options.on("wait"):
        _await_end(FaultApi(settings, fallbacks, LOOK_S), injected, duration_ns / 1e9, signals)
        if LENGTH in os.environ:
            # Python removes its signal handlers during exit. `nomadpy chaos` would treat death by signal as a fault
            # that is still active.
            for number in _STOPS:
                signal.signal(number, signal.SIG_IGN)
    return 0


def _await_end(api: FaultApi, injected: Any, for_s: float, signals: list[int]) -> None:
    """Wait until the fault is no longer listed, or for its duration if no server lists it. A signal stops the fault."""
    clock, pause = SystemClock(), threading.Event()
    due = clock.monotonic() + LEAD_S + for_s
    listed_by = ""
    while clock.monotonic() < due + OVERDUE_S:
        try:
            listed = any(active["ID"] == injected.get("ID") for active in api.listed()["Faults"])
        except CliError:
            listed, listed_by = False, ""
        if listed:
            listed_by = api.address
        elif listed_by == api.address or clock.monotonic() >= due:
            return
        if signals and injected["Fault"] == "kill-task":
            return
        if signals and listed:
            with contextlib.suppress(CliError):
                api.stop(injected["ID"])
                return
        pause.wait(LOOK_EVERY_S)
    raise CliError(
        f"{_describe(injected)} is still active {OVERDUE_S:g}s after it should have ended. Check the node's log."
    )


@command(
    "operator fault list [options]",
    "List active faults.",
    flags=(JSON, VERBOSE),
)
def list_faults(call: Call) -> int:
    """List active faults."""
    active = FaultApi(call.client.settings).listed()["Faults"]
    if not call.formatted(active):
        rows = [
            [
                f["ID"][: call.id_length],
                f["Node"],
                f["Fault"],
                f["Amount"] or "-",
                duration(f["Remaining"]),
            ]
            for f in active
        ]
        say(table("ID|Node|Fault|Amount|Ends in", rows) if rows else "No active faults")
    return 0


@command(
    "operator fault stop [options] [<fault-id>]",
    "Stop an active fault early, by ID or ID prefix. Your token needs the inject-faults capability.",
    flags=(Flag("all", "Stop all active faults."),),
    operands=(0, 1),
)
def stop(call: Call) -> int:
    """Stop the selected faults, continuing past any failures."""
    prefix = call.operand()
    if bool(prefix) == call.options.on("all"):
        raise UsageError("Specify either a fault ID or -all")
    api = FaultApi(call.client.settings)
    matches = [entry for entry in api.listed()["Faults"] if entry["ID"].startswith(prefix)]
    if prefix and len(matches) != 1:
        raise CliError(
            f'{len(matches)} active faults match the ID prefix "{prefix}". To list faults, run: '
            "nomadpy operator fault list"
        )
    failures = []
    for entry in matches:
        try:
            say(f"{_describe(api.stop(entry['ID']))} was stopped")
        except CliError as error:
            failures.append(str(error))
    if failures:
        raise CliError("\n".join(failures))
    if not matches:
        say("No active faults")
    return 0


def _describe(entry: Any) -> str:
    return one_line(f"{entry['Node']}: {entry['Fault']}")
