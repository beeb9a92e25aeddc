"""The `operator fault` commands, which inject, list, and stop temporary faults on services and nodes."""

import contextlib
import os
import signal
import threading
from typing import Any

from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.cli.commands.node.faults import FORMS, FaultApi, parse_fault
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import duration, say, table, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
lazy from nomadpy.api_client import faults
lazy from nomadpy.models.faults import KILLING_KINDS, FaultEffect, ServiceFault, ServiceFaultSpec

_SERVICE_FORMS = "kill=JOB, freeze=JOB, slow=200ms:JOB, loss=30%:JOB, cut=JOB, cut-to=JOB, cut-from=JOB, reset=JOB or dns=JOB"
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
    "Inject a temporary fault into a service or node. The node reverts the fault when its timer expires.\n\n"
    f"A service fault is one of {_SERVICE_FORMS}. Use JOB#INDEX for one replica, JOB:PORT for one port, or CALLER/JOB for "
    "one job's link to it. CALLER/HOST:PORT is a link to an outside dependency, and split=A+B/C partitions "
    "jobs or replicas into groups. Your token needs the alloc-lifecycle capability.\n\n"
    f"A node fault is one of {FORMS}. NODE can be `leader`. The cluster setting chaos.node_faults "
    "or the node's chaos block must allow it, and your token needs the inject-faults capability.",
    flags=(
        text(
            "for",
            "The fault's duration, from 1s to 5m. Defaults to 5s. With this flag, killed tasks stay down for that long.",
            "duration",
        ),
        Flag(
            "wait",
            "Wait for the fault to end, and print its effect. Pressing Ctrl-C stops the fault.",
        ),
        many("fallback", "Another agent to try if the one at -address does not respond.", "addr"),
    ),
    operands=(1, 1),
)
def fault(call: Call) -> int:
    """Inject a temporary fault into a service or node."""
    words = call.options.text("for") or f"{os.environ.get(LENGTH, '5')}s"
    duration_ns = duration_or_none(words)
    if duration_ns is None or duration_ns <= 0:
        raise UsageError(f'-for must be a duration such as 5s, not "{words}"')
    signals: list[int] = []
    if call.options.on("wait"):
        for number in _STOPS:
            signal.signal(number, lambda received, _: signals.append(received))
    if spec := faults.parse(call.operand(), duration_ns):
        if spec.fault in KILLING_KINDS and call.options.text("for"):
            spec = faults.held_down(call.client, spec, warn)
        return _inject_into_service(call, spec, signals)
    fault = parse_fault(call.operand())
    if fault is None:
        raise UsageError(
            f'Unknown fault "{call.operand()}". Use {FORMS}. For a service, use {_SERVICE_FORMS}'
        )
    settings, fallbacks = call.client.settings, call.options.many("fallback")
    requested_at = SystemClock().monotonic()
    injected = FaultApi(settings, fallbacks).begin(fault, duration_ns)
    # A fault can take effect before the node responds, so `nomadpy chaos` measures from the request.
    say(_describe(injected) + (f", asked at {requested_at:.6f}" if LENGTH in os.environ else ""))
    if call.options.on("wait"):
        api = FaultApi(settings, fallbacks, LOOK_S)
        _await_end(api, injected, duration_ns / 1e9, signals)
        say(f"Effect: {_effect_of(api, injected)}")
        if LENGTH in os.environ:
            # Python removes its signal handlers during exit. `nomadpy chaos` would treat death by signal as a fault
            # that is still active.
            for number in _STOPS:
                signal.signal(number, signal.SIG_IGN)
    return 0


def _inject_into_service(call: Call, spec: ServiceFaultSpec, signals: list[int]) -> int:
    status, pause = faults.start(call.client, spec), threading.Event()
    say(one_line(f"{status.target}: {status.fault}"))
    if call.options.on("wait"):
        while not status.ended:
            pause.wait(LOOK_EVERY_S)
            status = (faults.stop if signals else faults.status)(call.client, status.id)
        say(f"Effect: {status.effect}")
    if status.errors:
        raise CliError(f"The fault was interrupted: {'; '.join(status.errors)}")
    return 0


def _effect_of(api: FaultApi, injected: Any) -> str:
    """Agents of earlier releases do not measure it, and a lone server cannot record its own death."""
    if injected.get("ID"):
        with contextlib.suppress(CliError):
            injected = api.status(injected["ID"])
    effect = injected.get("Effect")
    return str(FaultEffect(count=effect["Count"], unit=effect["Unit"])) if effect else "unknown"


def _active_faults(call: Call) -> tuple[list[Any], str]:
    """Return the node faults and the namespace's service faults, and what to say if there are none.

    A token may be allowed to read only one of the two kinds, and only node faults can be read without a leader.
    """
    active, denial = [], None
    try:
        active = FaultApi(call.client.settings).listed()["Faults"]
    except ApiError as error:
        if error.code != 403:
            raise
        denial = error
    try:
        # A node fault may have broken quorum.
        query = {"stale": ""} if active else None
        services = call.client.get("/v1/faults", query, doing="listing faults")
    except ApiError as error:
        if denial:
            raise
        if error.code not in (403, 404):
            warn(f"Service faults are not included. {error}")
        return active, "No active faults" if error.code == 404 else "No active node faults"
    now_ns = SystemClock().now_ns()
    for entry in services:
        remaining = max(0, min(entry["EndTime"] - now_ns, entry["Duration"]))
        active.append({**entry, "Node": "", "Remaining": remaining})
    return active, "No active service faults" if denial else "No active faults"


def _stop(call: Call, entry: Any) -> Any:
    if entry["Node"]:
        return FaultApi(call.client.settings).stop(entry["ID"])
    query = {"namespace": entry["Namespace"]}
    return call.client.delete(f"/v1/fault/{entry['ID']}", query, doing="stopping the fault")


def _target_of(entry: Any) -> str:
    if entry.get("Node"):
        return str(entry["Node"])
    return ServiceFault(
        job=entry["Job"],
        caller=entry["Caller"],
        replica=entry["Replica"],
        port=entry.get("Port", 0),
    ).target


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
    "List the active faults on nodes, and on the namespace's services.",
    flags=(JSON, VERBOSE),
)
def list_faults(call: Call) -> int:
    """List active faults."""
    active, if_none = _active_faults(call)
    if not call.formatted(active):
        rows = [
            [
                f["ID"][: call.id_length],
                _target_of(f),
                f["Fault"],
                f["Amount"] or "-",
                duration(f["Remaining"]),
            ]
            for f in active
        ]
        say(table("ID|Target|Fault|Amount|Ends in", rows) if rows else if_none)
    return 0


@command(
    "operator fault stop [options] [<fault-id>]",
    "Stop an active fault early, by ID or ID prefix. Your token needs the capability that starts it.",
    flags=(Flag("all", "Stop all active faults."),),
    operands=(0, 1),
)
def stop(call: Call) -> int:
    """Stop the selected faults, continuing past any failures."""
    prefix = call.operand()
    if bool(prefix) == call.options.on("all"):
        raise UsageError("Specify either a fault ID or -all")
    active, if_none = _active_faults(call)
    matches = [entry for entry in active if entry["ID"].startswith(prefix)]
    if prefix and len(matches) != 1:
        raise CliError(
            f'{len(matches)} active faults match the ID prefix "{prefix}". To list faults, run: '
            "nomadpy operator fault list"
        )
    failures = []
    for entry in matches:
        try:
            say(f"{_describe(_stop(call, entry))} was stopped")
        except CliError as error:
            failures.append(str(error))
    if failures:
        raise CliError("\n".join(failures))
    if not matches:
        say(if_none)
    return 0


def _describe(entry: Any) -> str:
    return one_line(f"{_target_of(entry)}: {entry['Fault']}")
