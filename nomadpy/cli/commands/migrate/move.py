"""The flags and output of `migrate-from -move`."""

from collections.abc import Sequence

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Flag, Options, text
from nomadpy.cli.core.output import say, section, warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.migration.copying import NOT_TAKEN, Outcome
from nomadpy.migration.kinds import Setting
from nomadpy.migration.move_plan import MoveOptions, MovePlan
from nomadpy.migration.moving import Move
from nomadpy.runtime.printable import each_line, one_line

MOVE_FLAGS = (
    text(
        "move",
        "Move one job: start it here, wait until it is healthy, and stop it in the source. A job with a "
        "schedule or volumes is stopped first. If it fails here, it goes back. Repeat the command to resume.",
        "job",
    ),
    Flag("stop-first", "With -move, never run the job in both clusters."),
    Flag("data-ready", "With -move, confirm that the job's volumes here have its data."),
    Flag("keep-edits", "With -move, use this cluster's job and variables even if they differ."),
    text("timeout", "With -move, how long each step may take. Defaults to 5m.", "duration"),
    text(
        "overlap",
        "With -move, how long the job must stay healthy before it stops in the source. Defaults to 10s.",
        "duration",
    ),
    Flag("ignore-lock", "With -move, do not wait for another move of the job."),
)


def move_options(options: Options, only: Sequence[str]) -> MoveOptions | None:
    """Translate the flags, or return None without -move. Raises UsageError."""
    if "move" not in options.given:
        for flag in MOVE_FLAGS:
            if flag.name in options.given:
                raise UsageError(f"-{flag.name} requires -move")
        return None
    for name in ("stopped", "start", "json", "t"):
        if name in options.given:
            raise UsageError(f"-{name} cannot be used with -move")
    if options.on("keep-edits") and options.on("overwrite"):
        raise UsageError("-keep-edits cannot be used with -overwrite")
    if not options.text("move") or options.text("source-namespace") == "*":
        raise UsageError("-move needs one job ID, in one namespace")
    return MoveOptions(
        job_id=options.text("move"),
        namespace=options.text("source-namespace") or "default",
        only=tuple(only),
        stop_first=options.on("stop-first"),
        data_ready=options.on("data-ready"),
        keep_edits=options.on("keep-edits"),
        timeout_s=_seconds(options, "timeout", "5m"),
        overlap_s=_seconds(options, "overlap", "10s"),
    )


def _seconds(options: Options, name: str, default: str) -> float:
    duration_ns = duration_or_none(options.text(name, default))
    if duration_ns is None or duration_ns < 0:
        raise UsageError(f"-{name} must be a duration, such as {default}")
    return duration_ns / 1e9


def run_move(call: Call, setting: Setting, options: MoveOptions) -> int:
    """Move a job, and return the exit code."""
    waits = not call.options.on("ignore-lock")
    with CommandLock(setting.target, timeout_s=max(60, options.timeout_s), waits=waits) as lock:
        has_moved = Move(setting, options, lock).run(_show_plan)
    if setting.dry_run:
        say("\nThis was a dry run, and no changes were made.")
    return 0 if has_moved else 2


def _show_plan(plan: MovePlan) -> None:
    for outcome in plan.outcomes:
        subject = f'{outcome.kind} "{outcome.name}"'
        if outcome.result in ("created", "updated"):
            say(one_line(f"{subject}: {outcome.result}"))
        if outcome.result in ("created", "updated", NOT_TAKEN):
            for note in outcome.notes:
                if not note.startswith("not started") and note not in outcome.differences:
                    warn(one_line(f"{subject}: {note}"))
    if plan.stop_first_reason:
        say(f"The job stops in the source before it starts here, because {plan.stop_first_reason}")
    else:
        say("The job runs in both clusters until it is healthy here")
    show_differences(plan.outcomes)


def show_differences(outcomes: Sequence[Outcome]) -> None:
    """Print how each job will behave differently."""
    lines = []
    for outcome in outcomes:
        if outcome.differences:
            lines.append(f'job "{outcome.name}" in {outcome.namespace}:')
            lines += [f"  - {difference}" for difference in outcome.differences]
    if lines:
        section("What will behave differently", each_line(lines))
