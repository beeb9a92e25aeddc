"""The `chaos` command, which injects faults while probing a service and reports the impact of each one."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.node.faults import FORMS, parse_fault
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many, number, text
from nomadpy.cli.core.output import each_line, parse_duration, say, table, warn

if TYPE_CHECKING:
    from nomadpy.faults.chaos.guardian import Fault
    from nomadpy.faults.chaos.ledger import CommandLedger
    from nomadpy.faults.chaos.run import Outcome, Settings
    from nomadpy.faults.chaos.verdict import Row
    from nomadpy.faults.schedule import Step

UNWELL, NOT_INJECTED, NO_VERDICT = 1, 2, 3
AFTER_LAST_S = 10.0
RANDOM_S = 60.0
LONGEST_WORKLOAD_S = 3600.0
MAX_REQUESTS = 500_000
MAX_RATE = 1000.0
MAX_PROBES = 20
MAX_COMMAND = 100_000
MAX_SEED = 10**9

_NAMED = re.compile(r"([A-Za-z0-9][\w.-]{0,63}):\s+(.+)", re.ASCII | re.DOTALL)


@command(
    "chaos [options]",
    "Inject faults while sending requests to your service. "
    "For each fault, report the number of failed requests, the latency, and the recovery time.\n\n"
    "A custom fault is a pair of shell commands: one starts it and one stops it. "
    "The stop command always runs, even if you press Ctrl-C or this command is killed.\n\n"
    "Nodes can also inject built-in faults if their configuration allows it. "
    f"Specify these in -schedule or -fault as {FORMS}. "
    "If a node rejects any of them, no faults are started.\n\n"
    "Exit codes:\n\n"
    "  0  The service recovered from every fault.\n"
    "  1  The service did not recover, the workload history is inconsistent, a\n"
    "     write was lost or duplicated, or -abort-if stopped the run.\n"
    "  2  A fault failed to start or may still be active.\n"
    "  3  No verdict: invalid options, no response before the first fault, an\n"
    "     inconclusive workload, or an interrupted run.",
    flags=(
        many("probe", "A URL to probe with GET requests. Can be repeated.", "url"),
        text(
            "write",
            "A shell command that stores the 64-bit integer $CHAOS_ID in your application, and exits with 0 "
            "once that is acknowledged. It runs like a probe, with -rate and -timeout.",
            "command",
        ),
        text(
            "verify",
            "A shell command that prints every stored ID, one per line. The run fails if an acknowledged "
            "write is missing or a write is duplicated.",
            "command",
        ),
        text(
            "verify-timeout", "How long to retry -verify after the run. Defaults to 2m.", "duration"
        ),
        text(
            "rate",
            "Requests per second for each probe. Requests are sent without waiting for earlier "
            "responses. Defaults to 10.",
            "num",
        ),
        text("timeout", "The timeout for each request. Defaults to 5s.", "duration"),
        text(
            "expect",
            "The HTTP status codes that count as success, such as 200,204. Defaults to any code below 400.",
            "statuses",
        ),
        many(
            "fault-start",
            "A fault name and the command that starts it, as 'NAME: COMMAND'.",
            "name: command",
        ),
        many(
            "fault-stop",
            "A fault name and the command that stops it, as 'NAME: COMMAND'.",
            "name: command",
        ),
        many(
            "fault",
            "A built-in node fault to inject at random times, such as partition=leader.",
            "fault",
        ),
        text(
            "schedule",
            "When to inject each fault, such as NAME@10s+5s, NAME@20s. Faults last 5s by default.",
            "schedule",
        ),
        number(
            "seed",
            "The random seed used to generate a schedule when -schedule is not set. "
            "Reuse a seed to repeat a run.",
            "number",
        ),
        text(
            "time-limit",
            "The duration of the run. Defaults to 10s longer than the schedule, or 1m without a schedule.",
            "duration",
        ),
        many(
            "abort-if",
            "Stop all faults and exit when a condition is met, such as 'errors > 5 %', 'errors > 5 % "
            "over 30s', or 'p99 > 500ms'. The default window is 10s.",
            "condition",
        ),
        text(
            "workload",
            "Also run a read/write workload against the servers and check it for consistency: "
            "register, counter, append, jobs-set, lock, blocking, kv-register, or kv-lock.",
            "name",
        ),
        Flag(
            "stale",
            "Allow stale reads in the workload, to show what an API client that uses ?stale can observe.",
        ),
        text(
            "clean",
            "Remove the data that an earlier -workload run wrote under chaos/RUN, and exit.",
            "run",
        ),
        text("report", "Also write an HTML report with charts to this file.", "path"),
        JSON,
    ),
    error_status=NO_VERDICT,
)
def chaos(call: Call) -> int:
    """Inject faults to test a service's resilience."""
    import asyncio

    from nomadpy.cli.commands import chaos_cluster
    from nomadpy.faults.chaos.ledger import WRITE
    from nomadpy.faults.chaos.run import ChaosRun, not_answering
    from nomadpy.faults.chaos.verdict import rows
    from nomadpy.runtime.clock import SystemClock
    from nomadpy.runtime.event_loop.timeouts import repair_timeouts

    if "clean" in call.options.given:
        chaos_cluster.clean(call)
        return 0
    settings = _settings(call)
    _allow_requests(settings)
    if rejected := chaos_cluster.refusals(call, settings):
        raise CliError("\n".join([*rejected, "No faults were started."]), status=NOT_INJECTED)
    settings = chaos_cluster.with_cluster(call, settings, call.options.number("seed") or 0)

    async def run() -> Outcome:
        if unreachable := await not_answering(settings.targets):
            raise CliError(
                f"{unreachable} before any fault was injected. Start the service, or list its expected status "
                "codes with -expect"
            )
        if settings.ledger and (unreachable := await settings.ledger.obstacle()):
            raise CliError(
                f"{unreachable} before any fault was injected. -write must store $CHAOS_ID, and -verify "
                "must print only the stored IDs, one per line"
            )
        return await ChaosRun(settings, SystemClock(), warn).run()

    _check_report(call)
    repair_timeouts()
    outcome = asyncio.run(run())
    probes = [target.name for target in settings.targets] + ([WRITE] if settings.ledger else [])
    results = rows(outcome.calls, outcome.strikes, probes)
    status, verdict = judged(outcome, results)
    _write_report(call, outcome, results, verdict)
    if not call.formatted(_as_json(outcome, results, status, verdict)):
        _show(outcome, results, verdict)
    return status


def _allow_requests(settings: Settings) -> None:
    from nomadpy.faults.chaos.probe import MAX_OPEN, allow_files

    waiting = settings.rate * sum(target.timeout_s for target in settings.targets)
    if waiting > MAX_OPEN:
        raise UsageError(
            f"Up to {waiting:.0f} requests could be in flight, but the limit is {MAX_OPEN}. "
            "Lower -rate or -timeout."
        )
    try:
        allow_files(int(waiting))
    except ValueError as error:
        raise CliError(str(error)) from error


def judged(outcome: Outcome, found: list[Row]) -> tuple[int, str]:
    """Return the exit code and a one-sentence summary of the run."""
    failed = sum(call.done.type != "ok" for call in outcome.calls)
    summary = f"{failed} of {len(outcome.calls)} requests failed."
    stuck = list(dict.fromkeys(strike.fault for strike in outcome.strikes if strike.stuck))
    # The service cannot recover from a fault that is still active, or from any later fault.
    stuck_s = min((s.end_ns / 1e9 for s in outcome.strikes if s.stuck), default=float("inf"))
    judged_rows = [row for row in found if row.fault not in stuck and row.end_s < stuck_s]
    unrecovered = list(dict.fromkeys(row.fault for row in judged_rows if row.well_after_s is None))
    errors = [f"{strike.fault}: {strike.trouble}." for strike in outcome.strikes if strike.trouble]
    if outcome.left_behind:
        summary += f" The workload's data was not removed: {outcome.left_behind}."
    if refuted := [check for check in outcome.checks if check.valid is False]:
        subject = "application" if refuted[0].checker == "ledger" else "cluster"
        return UNWELL, " ".join(
            [f"The {subject} was not consistent: {refuted[0].summary}.", *errors, summary]
        )
    if outcome.interrupted:
        return NO_VERDICT, " ".join([f"Interrupted; {summary}", *errors])
    if outcome.given_up:
        return UNWELL, " ".join([f"Aborted: {outcome.given_up}. In total, {summary}", *errors])
    if unrecovered:
        verdict = f"The service did not recover from {', '.join(unrecovered)}."
        return UNWELL, " ".join([verdict, *errors, summary])
    if stuck:
        verdict = f"{', '.join(stuck)} may still be active, so recovery was not evaluated."
        return NOT_INJECTED, " ".join([verdict, *errors, summary])
    if errors or outcome.left_behind:
        return NOT_INJECTED, " ".join([*errors, summary])
    if undecided := [check.summary for check in outcome.checks if check.valid is None]:
        return NO_VERDICT, f"The consistency check was inconclusive: {undecided[0]}. {summary}"
    return 0, f"The service recovered from every fault. {summary}" if outcome.strikes else summary


def _as_json(outcome: Outcome, results: list[Row], status: int, verdict: str) -> Any:
    import msgspec

    return {
        "ExitCode": status,
        "Verdict": verdict,
        "GivenUp": outcome.given_up,
        "Interrupted": outcome.interrupted,
        "Rows": msgspec.to_builtins(results),
        "Checks": [
            {"Checker": c.checker, "Valid": c.valid, "Summary": c.summary, "Offending": c.offending}
            for c in outcome.checks
        ],
    }


def _show(outcome: Outcome, results: list[Row], verdict: str) -> None:
    from nomadpy.faults.chaos.report import COLUMNS, cells, reasons
    from nomadpy.faults.checkers.result import VERDICTS

    several = len({row.probe for row in results}) > 1
    visible = [position for position, name in enumerate(COLUMNS) if several or name != "probe"]
    header = "|".join(COLUMNS[position].capitalize() for position in visible)
    say(table(header, [[cells(row)[position] or "-" for position in visible] for row in results]))
    failed = [
        f"{row.fault or 'no fault'}{f', {row.probe}' if several else ''}: {reasons(row)}"
        for row in results
        if row.failed
    ]
    if failed:
        say(f"\nFailure reasons\n{each_line(failed)}")
    if outcome.checks:
        say("\nConsistency")
    for check in outcome.checks:
        say(
            each_line(
                [f"{VERDICTS[check.valid]}  {check.checker}: {check.summary}", *check.offending]
            )
        )
    say(f"\n{verdict}")


def _check_report(call: Call) -> None:
    """Check that the report file is writable before the run starts."""
    if path := call.options.text("report"):
        try:
            with open(path, "a", encoding="utf-8"):
                pass
        except OSError as error:
            raise UsageError(
                f'Cannot write -report "{path}": {error.strerror}. Check the directory and its permissions.'
            ) from error


def _write_report(call: Call, outcome: Outcome, results: list[Row], verdict: str) -> None:
    path = call.options.text("report")
    if path:
        from nomadpy.faults.chaos.report import html

        with open(path, "w", encoding="utf-8") as file:
            file.write(html(outcome, results, verdict))


# -- options --------------------------------------------------------------------------------------------------------


def _settings(call: Call) -> Settings:
    from nomadpy.faults.chaos.abort_conditions import parse_condition
    from nomadpy.faults.chaos.probe import Target, checked_url
    from nomadpy.faults.chaos.run import Settings

    options = call.options
    urls = options.many("probe")
    if not (urls or options.text("write") or options.text("verify")):
        raise UsageError(
            "Specify a URL to probe, such as -probe http://127.0.0.1:8080/health, or -write and -verify"
        )
    if len(urls) > MAX_PROBES:
        raise UsageError(f"Too many probes: {len(urls)} (the limit is {MAX_PROBES})")
    rate = _rate(options.text("rate", "10"))
    timeout_s = _seconds(call, "timeout", 5.0)
    statuses = _statuses(options.text("expect"))
    faults = _faults(options.many("fault-start"), options.many("fault-stop"))
    faults |= _node_faults(call, faults)
    limit_s = _seconds(call, "time-limit", 0.0)
    steps = _steps(call, faults, limit_s)
    last_s = max((step.end_s for step in steps), default=0.0)
    limit_s = limit_s or (last_s + AFTER_LAST_S if options.text("schedule") else RANDOM_S)
    if last_s > limit_s:
        raise UsageError(
            f"The schedule ends at {last_s:g}s, which exceeds -time-limit {limit_s:g}s"
        )
    if options.text("workload") and limit_s > LONGEST_WORKLOAD_S:
        raise UsageError("A run with -workload is limited to 1h. Lower -time-limit.")
    if options.on("stale") and not options.text("workload"):
        raise UsageError("-stale requires -workload")
    ledger = _ledger(call, rate, timeout_s)
    requests = rate * limit_s * (len(urls) + bool(ledger))
    if requests > MAX_REQUESTS:
        raise UsageError(
            f"This run would send {requests:.0f} requests, but the limit is "
            f"{MAX_REQUESTS}. Lower -rate or -time-limit."
        )
    try:
        return Settings(
            targets=tuple(
                Target(url=checked_url(url), timeout_s=timeout_s, statuses=statuses)
                for url in dict.fromkeys(urls)
            ),
            rate=rate,
            ledger=ledger,
            time_limit_s=limit_s,
            faults=faults,
            steps=tuple(steps),
            conditions=tuple(parse_condition(words) for words in options.many("abort-if")),
        )
    except ValueError as error:
        raise UsageError(str(error)) from error


def _ledger(call: Call, rate: float, timeout_s: float) -> CommandLedger | None:
    from nomadpy.faults.chaos.ledger import MAX_RUNNING, CommandLedger
    from nomadpy.runtime.clock import SystemClock

    write, verify = call.options.text("write"), call.options.text("verify")
    if not (write or verify or call.options.text("verify-timeout")):
        return None
    if not (write and verify):
        raise UsageError("-write and -verify must be used together")
    if max(len(write), len(verify)) > MAX_COMMAND:
        raise UsageError(f"-write and -verify are limited to {MAX_COMMAND} characters")
    if rate * timeout_s > MAX_RUNNING:
        raise UsageError(
            f"Up to {rate * timeout_s:.0f} -write commands could run concurrently, but the limit is "
            f"{MAX_RUNNING}. Lower -rate or -timeout."
        )
    return CommandLedger(
        write,
        verify,
        first_id=SystemClock().now_ns() // 1000,
        timeout_s=timeout_s,
        verify_timeout_s=_seconds(call, "verify-timeout", 120.0),
    )


def _faults(starts: list[str], stops: list[str]) -> dict[str, Fault]:
    from nomadpy.faults.chaos.guardian import Fault

    begin, end = _by_name("fault-start", starts), _by_name("fault-stop", stops)
    if unmatched := sorted(set(end) - set(begin)):
        raise UsageError(f"-fault-stop {unmatched[0]} has no matching -fault-start")
    return {name: Fault(name, line, end.get(name, "")) for name, line in begin.items()}


def _node_faults(call: Call, custom: dict[str, Fault]) -> dict[str, Fault]:
    """Return the built-in node faults. Their commands are filled in once the servers are known."""
    from nomadpy.faults.chaos.guardian import Fault
    from nomadpy.models.faults import KINDS

    listed, written = call.options.many("fault"), call.options.text("schedule")
    if listed and written:
        raise UsageError(
            "-fault and -schedule are mutually exclusive. Add the fault to the schedule instead."
        )
    names = listed or [entry.rpartition("@")[0].strip() for entry in written.split(",")]
    for name in names:
        is_requested = listed or "=" in name or (name in KINDS and name not in custom)
        if is_requested and not parse_fault(name):
            raise UsageError(f'Unknown node fault "{name[:80]}". Use {FORMS}')
    return {name: Fault(name, "", own_timer=True) for name in names if parse_fault(name)}


def _by_name(flag: str, values: list[str]) -> dict[str, str]:
    by_name: dict[str, str] = {}
    for value in values:
        match = _NAMED.fullmatch(value.strip())
        if match is None:
            raise UsageError(
                f"-{flag} \"{value[:80]}\" has no name. Write it as -{flag} 'db: docker pause db'"
            )
        if match[1] in by_name:
            raise UsageError(f"-{flag} {match[1]} is specified more than once")
        if len(match[2]) > MAX_COMMAND:
            raise UsageError(f"-{flag} {match[1]} is longer than {MAX_COMMAND} characters")
        by_name[match[1]] = match[2]
    return by_name


def _steps(call: Call, faults: dict[str, Fault], limit_s: float) -> list[Step]:
    from nomadpy.faults.schedule import GRACE_S, parse_schedule, schedule

    written, seed = call.options.text("schedule"), call.options.number("seed")
    if written and seed is not None:
        raise UsageError("-schedule and -seed are mutually exclusive")
    if written:
        try:
            return parse_schedule(written, faults)
        except ValueError as error:
            raise UsageError(f"-schedule: {error}") from error
    if not faults:
        return []
    if seed is None:
        from nomadpy.runtime.entropy import SystemEntropy

        seed = int(SystemEntropy().uniform(1, MAX_SEED))
        warn(f"Using a random fault schedule. To repeat this run, pass -seed {seed}")
    steps = schedule(seed, sorted(faults), limit_s or RANDOM_S)
    if not steps:
        raise UsageError(f"-time-limit is too short: the first fault starts after {GRACE_S:g}s")
    return steps


def _rate(words: str) -> float:
    try:
        rate = float(words)
    except ValueError:
        rate = 0.0
    if not 0.01 <= rate <= MAX_RATE:
        raise UsageError(f'-rate must be a number from 0.01 to {MAX_RATE:g}, not "{words}"')
    return rate


def _seconds(call: Call, name: str, default: float) -> float:
    words = call.options.text(name)
    if not words:
        return default
    ns = parse_duration(words)
    if ns is None or not 0 < ns <= 86400 * 10**9:
        raise UsageError(f'-{name} must be a duration such as 10s (at most 24h), not "{words}"')
    return ns / 1e9


def _statuses(words: str) -> frozenset[int]:
    if not words:
        return frozenset()
    codes = [word.strip() for word in words.split(",")]
    if not all(re.fullmatch(r"[1-5]\d\d", word, re.ASCII) for word in codes):
        raise UsageError(f'-expect must be a list of status codes such as 200,204, not "{words}"')
    return frozenset(map(int, codes))
