"""Check that tasks survive agent failures with the same process, their exit code, and complete logs.

Some jobs print numbered lines forever. Others print a fixed number of lines and exit with a known code. The final
phase reads each job's state from the servers and from the machine.
"""

from typing import Any

import msgspec

from jepsen_style.checkers.placement import Seen, at, looks
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import Call, History, by_key
from nomadpy.faults.reports.statistics import faults

LAST = "the end"
"""The last line that a finite task prints."""

Fault = tuple[str, list[str], list[int]]


class End(msgspec.Struct, frozen=True, kw_only=True):
    """A job's final state. allocs: how many it had. exit_code: None while the task runs. lines: its stdout.

    refused: a faulted Docker daemon failed to start the task, and its policy forbids a retry.
    """

    alloc: str
    allocs: int
    client: str
    exit_code: int | None
    restarts: int
    lines: list[str]
    refused: bool = False


def check_survive(history: History) -> Result:
    """`run` (value: {"ticks": n or 0 forever, "code": exit code}), `look` (value: Look), `end` (value: End) by job."""
    seen = looks(history)
    given_up = {
        node
        for observation in seen
        for node, status in observation.look.nodes.items()
        if status != "ready"
    }
    lost_by = {
        row.id for observation in seen for row in observation.look.allocs if row.node in given_up
    }
    without_daemon = [f[:2] for f in faults(history) if f[2].split(" ")[0] == "docker-kill-daemon"]
    fault = _changed(seen)
    finished = running = 0
    for _, calls in by_key(history.calls("run", "end")):
        registrations = [c for c in calls if c.invoke.f == "run" and c.done.type == "ok"]
        known = [c for c in calls if c.invoke.f == "end"]
        if not registrations or not known:
            continue
        end_call = known[0]
        fault = fault or _check_job(registrations[0], end_call, seen, lost_by, without_daemon)
        if registrations[0].invoke.value["ticks"]:
            finished += 1
        else:
            running += 1
    facts: dict[str, Any] = {
        "ended": finished,
        "lasting": running,
        "looks": len(seen),
        "on_down_nodes": len(lost_by),
    }
    if fault is not None:
        reason, offending, moments = fault
        return Result(
            checker="survive", valid=False, summary=reason, offending=offending, moments=moments, facts=facts
        )  # fmt: skip
    if not (finished and running):
        return Result(
            checker="survive",
            valid=None,
            summary="the run needs both a long-running task and one that exits",
            facts=facts,
        )
    return Result(
        checker="survive",
        valid=True,
        summary=f"{running} tasks kept their PIDs, {finished} exited with the expected code; all logs are complete",
        facts=facts,
    )


def _changed(seen: list[Seen]) -> Fault | None:
    """Detect a task whose original process was replaced."""
    first: dict[tuple[str, str], tuple[Seen, int, tuple[int, int]]] = {}
    for observation in seen:
        for live in observation.look.live:
            key = (live.alloc, live.task)
            known = first.setdefault(key, (observation, live.pid, live.identity))
            if known[2] != live.identity:
                details = [
                    at(known[0], f"process {known[1]} runs {live.name}"),
                    at(observation, f"process {live.pid} runs {live.name}"),
                ]
                moments = [known[0].call.start_ns, observation.call.start_ns]
                return (
                    f"the task of {live.alloc[:8]} was restarted in a new process",
                    details,
                    moments,
                )
    return None


def _may_have_exited_during(
    alloc: str, registration: Call, seen: list[Seen], spans: list[tuple[int, int]]
) -> bool:
    """Whether a task may have exited during one of these spans, judging by when it was last observed.

    Docker loses output written while its daemon is down if the container exits before the daemon returns.
    """
    with_it = [
        observation
        for observation in seen
        if any(live.alloc == alloc for live in observation.look.live)
    ]
    first = with_it[-1].call.start_ns if with_it else registration.start_ns
    after = [observation.call.end_ns for observation in seen if observation.call.start_ns > first]
    last = after[0] if after else None
    return any(start <= (last or end) and first <= end for start, end in spans)


def _check_job(
    registration: Call,
    call: Call,
    seen: list[Seen],
    lost_by: set[str],
    without_daemon: list[tuple[int, int]],
) -> Fault | None:
    spec = registration.invoke.value
    moments = [registration.start_ns, call.start_ns]

    def fault(reason: str, *lines: str) -> Fault:
        return (
            f"{call.invoke.key}: {reason}",
            [registration.describe(), call.describe(), *lines],
            moments,
        )

    if call.done.type != "ok":
        return fault("its final state could not be read")
    end = msgspec.convert(call.done.value, End)
    if end.alloc in lost_by or (end.allocs > 1 and lost_by):
        # Its node was marked down, so replacing it is correct. The placement checker covers that.
        return None
    if (
        end.refused
        and end.client == "failed"
        and all(live.alloc != end.alloc for observation in seen for live in observation.look.live)
    ):
        return None
    if end.allocs != 1:
        return fault(f"had {end.allocs} allocations")
    if end.restarts:
        return fault(f"was restarted {end.restarts} times")
    if spec["ticks"]:
        if end.client not in ("complete", "failed"):
            return fault(f"is {end.client}, but should have exited")
        if end.exit_code != spec["code"]:
            return fault(f"exited with {spec['code']}, but the servers report {end.exit_code}")
        expected = [*(str(n) for n in range(1, spec["ticks"] + 1)), LAST]
        if _may_have_exited_during(end.alloc, registration, seen, without_daemon):
            expected = expected[: len(end.lines)]
        return _compare_lines(fault, expected, end.lines)
    if end.client != "running" or end.exit_code is not None:
        return fault(f"is {end.client}, but should be running")
    last = seen[-1] if seen else None
    if last is not None and all(live.alloc != end.alloc for live in last.look.live):
        return fault("is not running", at(last, "no process found"))
    if not end.lines:
        return fault("its log is empty")
    return _compare_lines(fault, [str(n) for n in range(1, len(end.lines) + 1)], end.lines)


def _compare_lines(fault: Any, expected: list[str], lines: list[str]) -> Fault | None:
    for number, (want, line) in enumerate(zip(expected, lines, strict=False), 1):
        if want != line:
            mismatch: Fault = fault(f"line {number} of its log is {line!r}, expected {want!r}")
            return mismatch
    if len(expected) != len(lines):
        short: Fault = fault(f"its log has {len(lines)} lines, expected {len(expected)}")
        return short
    return None
