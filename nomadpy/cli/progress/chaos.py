"""What `chaos` shows: the plan, live progress and the results."""

import contextlib
import itertools
import sys
import textwrap
import threading
from collections.abc import Iterator, Sequence

from nomadpy.chaos.experiment.coverage import link_lines
from nomadpy.chaos.experiment.findings import FaultResult, assess
from nomadpy.chaos.experiment.objectives import duration_text
from nomadpy.chaos.experiment.outcome import Outcome
from nomadpy.chaos.experiment.report import RESULT_COLUMNS, reasons, result_cells
from nomadpy.chaos.experiment.run import ChaosRun, Progress, Settings
from nomadpy.chaos.experiment.verdict import TRAFFIC, Row
from nomadpy.chaos.exploration import report as explored
from nomadpy.chaos.exploration.explorer import Explorer
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.preparation import Plan
from nomadpy.cli.core.output import say, table, warn
from nomadpy.cli.core.terminal import Line, LiveBlock, Span, is_terminal, painted, size_of
from nomadpy.faults.checkers.result import VERDICTS
from nomadpy.faults.schedule import Step
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import each_line, one_line

_COLORS = {
    "failed": "red",
    "error": "red",
    "warning": "yellow",
    "not tested": "yellow",
    "no effect": "dim",
    "skipped": "dim",
}
_RECENT = 30
_PLAIN_PROGRESS_S = 9.0


def show_plan(plan: Plan) -> None:
    """Print what a run will do."""
    settings = plan.settings
    say(one_line(settings.criteria.title))
    if paced := [probe for probe in settings.probes if probe != TRAFFIC]:
        say(f"\nProbes, {settings.rate:g} per second each:")
        say(each_line(f"  {probe}" for probe in paced))
    if TRAFFIC in settings.probes:
        say("\nThe -traffic command runs repeatedly, one copy at a time.")
    if settings.invariant:
        say("\nThe invariant is checked after each recovery.")
    length = (
        f"{plan.estimate_s / 60:.0f} minutes"
        if plan.estimate_s > 90
        else f"{plan.estimate_s:.0f} seconds"
    )
    say(f"\nFaults, for about {length} in all:")
    for step in settings.steps:
        _wrapped(f"at {step.start_s:g}s: {step.nemesis}{_length(step)}", "  ")
    for _, similar in itertools.groupby(
        settings.rounds, lambda steps: steps[0].nemesis.partition("=")[0]
    ):
        rounds = list(similar)
        names = (" during ".join(step.nemesis for step in reversed(steps)) for steps in rounds)
        _wrapped(", ".join(names) + _length(rounds[0][0]), "  ")
    say()
    for note in (*(f"Required: {o.text}" for o in settings.criteria.objectives), *plan.notes):
        _wrapped(note)
    if plan.replay:
        say(one_line(plan.replay))


def _length(step: Step) -> str:
    is_instant = step.length != "given" and step.nemesis.startswith(("kill=", "power-cut="))
    if is_instant or step.length == "done" or step.nemesis.startswith("deploy="):
        return ""
    return f" ({step.end_s - step.start_s:g}s)"


@contextlib.contextmanager
def watched_run(settings: Settings, *, color: bool) -> Iterator[ChaosRun]:
    """Yield a run that reports its events on stderr, above a live display if that is a terminal."""
    if not is_terminal(sys.stderr):
        yield ChaosRun(settings, SystemClock(), warn)
        return
    is_running = True

    def report(text: str) -> None:
        # Faults must still be undone after the terminal is closed.
        with contextlib.suppress(OSError):
            block.above(text)

    def lines(_width: int) -> list[Line]:
        return _progress_lines(run.progress(_RECENT)) if is_running else []

    run = ChaosRun(settings, SystemClock(), report)
    block = LiveBlock(lines, color=color, stream=sys.stderr)
    try:
        yield run
    finally:
        is_running = False
        with contextlib.suppress(OSError):
            block.close()


def _progress_lines(progress: Progress) -> list[Line]:
    minutes, seconds = divmod(int(progress.elapsed_s), 60)
    position = f"Fault {progress.started} of {progress.total}: " if progress.started else ""
    lines = [[], [Span(f"{minutes}:{seconds:02}  {position}{progress.activity}", "bold")]]
    for probe, recent in progress.recent.items():
        marks = [Span(".", "green") if is_good else Span("x", "red") for is_good in recent]
        waiting = f"{progress.waiting[probe]:4} waiting  "
        lines.append(
            [Span(" " * (2 + _RECENT - len(marks))), *marks, Span(waiting + one_line(probe))]
        )
    return lines + [
        [Span(one_line(f"  {service}: {reason}"), "yellow")]
        for service, reason in progress.unhealthy.items()
    ]


def show_results(outcome: Outcome, rows: Sequence[Row], verdict: str, *, color: bool) -> None:
    """Print the details first, so that the table, the findings and the verdict stay on the screen."""
    results = assess(outcome)
    _show_logs(results)
    several = len({row.probe for row in rows}) > 1
    failures = [
        f"{row.fault or 'no fault'}{f', {row.probe}' if several else ''}: {reasons(row)}"
        for row in rows
        if row.failed
    ]
    if failures:
        say(f"\nFailure reasons\n{each_line(failures)}")
    cells = list(map(result_cells, results))
    baseline = [row for row in rows if not row.fault]
    if sent := sum(row.requests for row in baseline):
        p99 = duration_text(max(row.p99_ms for row in baseline) / 1000)
        cells.append(
            ["no fault", "-", f"{sum(row.failed for row in baseline)} of {sent}", p99, "-"]
        )
    header, *lines = table("|".join(RESULT_COLUMNS), cells).splitlines()
    say(f"\n{header}")
    for line, (_, grade, *_) in zip(lines, cells, strict=True):
        if color:
            print(
                painted([Span(line, _COLORS.get(grade, ""))], 2 * len(line), color=True), flush=True
            )
        else:
            say(line)
    _show_findings(results)
    if outcome.checks:
        say("\nConsistency")
    for check in outcome.checks:
        say(
            each_line(
                [f"{VERDICTS[check.valid]}  {check.checker}: {check.summary}", *check.offending]
            )
        )
    if links := link_lines(outcome):
        say("\nLinks")
        for line in links:
            _wrapped(line)
    say()
    _wrapped(verdict, hanging="")


@contextlib.contextmanager
def watched_exploration(explorer: Explorer, *, color: bool) -> Iterator[None]:
    """Show an exploration's progress on stderr: one line that changes on a terminal, and otherwise one every few seconds."""
    is_over = threading.Event()
    started_s = SystemClock().monotonic()

    def status() -> str:
        minutes, seconds = divmod(int(SystemClock().monotonic() - started_s), 60)
        return one_line(f"{minutes}:{seconds:02}  {explorer.progress.activity}")

    def lines(_width: int) -> list[Line]:
        return [] if is_over.is_set() else [[Span(status(), "bold")]]

    def print_periodically() -> None:
        while not is_over.wait(_PLAIN_PROGRESS_S):
            warn(status())

    with contextlib.ExitStack() as cleanup:
        if is_terminal(sys.stderr):
            block = LiveBlock(lines, color=color, stream=sys.stderr)
            cleanup.enter_context(contextlib.closing(block))
            explorer.progress.report = block.above
        else:
            threading.Thread(target=print_periodically, name="progress", daemon=True).start()
            explorer.progress.report = warn
        cleanup.callback(is_over.set)
        yield


def show_exploration(exploration: Exploration, replay: explored.ReplayCommand) -> None:
    """Print the findings, and then what was and was not tried."""
    for number, finding in enumerate(exploration.findings(), 1):
        say()
        _wrapped(f"{'Warning' if finding.is_warning else 'Finding'} {number}: {finding.sentence}")
        say("\n" + each_line(f"  {line}" for line in explored.finding_lines(finding, replay)))
    if rows := explored.coverage_rows(exploration):
        say("\n" + table(f"Request|Call|{explored.TRIED}", rows))
    for heading, texts in explored.closing_sections(exploration).items():
        say(f"\n{heading}")
        for text in texts:
            _wrapped(one_line(text), "  ")
    say()
    _wrapped(explored.judged(exploration)[1], hanging="")


def _show_logs(results: Sequence[FaultResult]) -> None:
    """Show each service's logs once, for its worst result. The reports have the others."""
    shown = set[str]()
    for result in sorted(results, key=lambda result: result.result != "failed"):
        if result.logs and not shown.issuperset(result.suspects):
            shown.update(result.suspects)
            say("\n" + each_line([f"Logs after {result.fault}", *result.logs]))


def _show_findings(results: Sequence[FaultResult]) -> None:
    faults: dict[str, dict[str, None]] = {}
    for result in results:
        for finding in result.findings:
            faults.setdefault(finding, {})[result.fault] = None
    if faults:
        say("\nFindings")
    for finding, names in faults.items():
        _wrapped(f"{', '.join(names)}: {finding}")


def _wrapped(text: str, indent: str = "", hanging: str = "  ") -> None:
    """Wrap at word boundaries in a terminal. A pipe gets one line, which is easier to search."""
    width = size_of(sys.stdout)[0] - 1 if is_terminal(sys.stdout) else sys.maxsize
    say(
        textwrap.fill(
            text,
            width,
            initial_indent=indent,
            subsequent_indent=indent + hanging,
            break_on_hyphens=False,
            break_long_words=False,
        )
    )
