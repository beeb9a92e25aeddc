"""The `runs` commands, which list, read, cancel, retry and delete the runs of batch jobs."""

from functools import partial

import msgspec

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes import runs
from nomadpy.api_client.run_files.downloads import read_stdout, select_task
from nomadpy.api_client.run_files.following import follow_stdout
from nomadpy.cli.core import task_output
from nomadpy.cli.core.command import CONFIRMED, JSON, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import age, duration, pairs, say, stamp, table, warn
from nomadpy.cli.progress.runs import RunScreen
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models.jobs.run import CANCELED, QUEUED, STATES, Run
from nomadpy.models.jobs.run_outputs import RunLog
from nomadpy.runtime.entropy import SystemEntropy

DEFAULT_PAGE = 20
WAIT = Flag("wait", "Wait for the run to finish, and exit with its exit code.")
OUTPUT = text("output", "Wait, and save the run's output files in this directory.", "directory")
_EXAMPLE_ID = "0b9f6c1e-5d0a-4c57-9a53-7e2f1c8d4b36"


@command(
    "runs list [options] <job>",
    "List the runs of a batch job, newest first. To start one, use `nomadpy job dispatch`.",
    flags=(
        text("state", f"List only the runs in one state: {', '.join(STATES)}.", "state"),
        text("key", "List only the run with this idempotency key.", "key"),
        number("per-page", f"The number of runs to list. Defaults to {DEFAULT_PAGE}."),
        text("page-token", "Continue an earlier list.", "token"),
        JSON,
    ),
    operands=(1, 1),
    examples=("nomadpy runs list -state failed transcode",),
)
def list_(call: Call) -> int:
    """List a job's runs."""
    page, next_token = runs.list_runs(
        call.client,
        call.operand(),
        state=call.options.text("state"),
        per_page=call.options.number("per-page") or DEFAULT_PAGE,
        next_token=call.options.text("page-token"),
        key=call.options.text("key") if "key" in call.options.given else None,
    )
    if not call.formatted(msgspec.to_builtins(page)):
        say(table("ID|State|Exit Code|Submitted|Duration", map(_row, page)) if page else "No runs")
    if next_token:
        warn(f"There are more runs. To list them, add: -page-token {next_token}")
    return 0


def _row(run: Run) -> tuple[object, ...]:
    state = f"{run.state} ({run.queue_position})" if run.queue_position else run.state
    elapsed = duration(run.finish_time - run.start_time) if run.finished and run.start_time else ""
    return run.id, state, run.exit_code, age(run.submit_time), elapsed


@command(
    "runs status [options] <run>",
    "Show a run and its result. In place of a run's full ID, the `runs` commands accept its first eight characters, or the ID of a dispatched or plain batch job.",
    flags=(WAIT, OUTPUT, JSON),
    operands=(1, 1),
    examples=(f"nomadpy runs status -output out {_EXAMPLE_ID}",),
)
def status(call: Call) -> int:
    """Show a run."""
    with RunScreen(call) as screen:
        run = runs.read_run(call.client, call.operand())
        rows = {
            "Run ID": run.id,
            "Job": run.run_job_id or run.job_id,
            "Submitted": stamp(run.submit_time),
            "Retry Of": run.retry_of,
            "Meta": ", ".join(f"{key}={value}" for key, value in run.meta.items()),
            "Inputs": ", ".join(file.name for file in run.inputs),
        }
        screen.say(pairs((name, value) for name, value in rows.items() if value) + "\n")
        return screen.follow(run)


@command(
    "runs stdout [options] <run>",
    "Print what a finished run's task wrote to stdout. The exit code is 2 if that may have been cut or altered.",
    flags=(
        Flag(
            "follow",
            "Print the output as the task writes it, until the run has finished. This includes attempts that fail.",
        ),
        number("index", "The instance, if the run has several."),
        text("group", "The task group, if the run has several.", "name"),
        text("task", "The task, if the run has several.", "name"),
    ),
    operands=(1, 1),
    examples=(f"nomadpy runs stdout {_EXAMPLE_ID}", f"nomadpy runs stdout -follow {_EXAMPLE_ID}"),
)
def stdout(call: Call) -> int:
    """Print a run's stdout."""
    options = call.options
    if options.on("follow"):
        return _follow_stdout(call)
    run = runs.read_run(call.client, call.operand())
    instance, task = select_task(
        run, index=options.number("index"), group=options.text("group"), task=options.text("task")
    )
    with RunScreen(call) as screen:
        task_output.write([read_stdout(screen.retry, run, instance, task)])
    if task.stdout_problem:
        raise CliError(f"Stdout is not exact: {task.stdout_problem}.", status=2)
    return 0


def _follow_stdout(call: Call) -> int:
    options = call.options
    problems: list[str] = []

    def report(log: RunLog) -> None:
        problems.append(log.problem)
        if log.restarted:
            warn("\nThe run is executed again, so its output starts over.")

    # A wrong address fails at once, because only later requests are retried.
    call.client.raw("GET", runs.run_path(call.operand()))
    with RunScreen(call) as screen:
        task_output.write(
            follow_stdout(
                screen.retry,
                call.operand(),
                report,
                index=options.number("index"),
                group=options.text("group"),
                task=options.text("task"),
            )
        )
    if problems:
        raise CliError(f"Stdout is not exact: {'; '.join(dict.fromkeys(problems))}.", status=2)
    return 0


@command(
    "runs cancel [options] <run>",
    "Cancel a queued or running run, and wait until its tasks have exited.",
    flags=(
        Flag(
            "all",
            "Take the name of a job in place of a run, and cancel all of its runs without waiting.",
        ),
        text("state", f'With -all, "{QUEUED}" lets the runs that have started finish.', "state"),
        CONFIRMED,
    ),
    operands=(1, 1),
    examples=(
        f"nomadpy runs cancel {_EXAMPLE_ID}",
        "nomadpy runs cancel -all -state queued transcode",
    ),
)
def cancel(call: Call) -> int:
    """Cancel a run, or all runs of a job."""
    if call.options.on("all"):
        return _cancel_all(call)
    if "state" in call.options.given:
        raise UsageError("-state needs -all")
    with RunScreen(call) as screen:
        run = screen.wait(runs.cancel_run(call.client, call.operand()))
        if run.state != CANCELED:
            raise CliError(
                f'The run finished with the state "{run.state}" before it could be canceled.'
            )
        screen.finish("run", "canceled")
    return 0


def _cancel_all(call: Call) -> int:
    state = call.options.text("state")
    if "state" in call.options.given and state != QUEUED:
        raise UsageError(f'-state must be "{QUEUED}", or omitted to cancel every run')
    call.confirm_on_terminal(f'Cancel all {state or "unfinished"} runs of job "{call.operand()}"?')
    count = runs.cancel_runs(call.client, call.operand(), state=state)
    say("Canceled 1 run" if count == 1 else f"Canceled {count} runs")
    return 0


@command(
    "runs retry [options] <run>",
    "Start a new run with the same inputs, for the instances that did not succeed.",
    flags=(WAIT, OUTPUT, JSON),
    operands=(1, 1),
    examples=(f"nomadpy runs retry -wait {_EXAMPLE_ID}",),
)
def retry(call: Call) -> int:
    """Retry a run."""
    with RunScreen(call) as screen:
        failed = runs.read_run(call.client, call.operand())
        run = screen.retry(partial(runs.retry_run, run_id=failed.id, key=SystemEntropy().uuid()))
        screen.say(pairs([("Run ID", run.id), ("Attempt", run.attempt)]) + "\n")
        return screen.follow(run)


@command(
    "runs delete [options] <run>...",
    "Delete finished runs before they expire. Their files stop counting toward the quota within two minutes.",
    flags=(
        text(
            "older-than",
            "Take the names of jobs in place of runs, and delete their results of at least this age, such as 24h or 0s.",
            "duration",
        ),
        text("state", "With -older-than, delete only the results in this state.", "state"),
        CONFIRMED,
    ),
    operands=(1, None),
    examples=(
        f"nomadpy runs delete {_EXAMPLE_ID}",
        "nomadpy runs delete -older-than 24h transcode",
    ),
)
def delete(call: Call) -> int:
    """Delete runs, or the older results of jobs."""
    if "older-than" in call.options.given:
        return _delete_older(call)
    if "state" in call.options.given:
        raise UsageError("-state needs -older-than")
    call.confirm_on_terminal("Permanently delete the results and output files?")
    for run_id in call.operands:
        runs.delete_run(call.client, run_id)
        say(f"Deleted run {run_id}")
    return 0


def _delete_older(call: Call) -> int:
    age_ns = duration_or_none(call.options.text("older-than"))
    if age_ns is None or age_ns < 0:
        raise UsageError("-older-than must be a duration such as 24h, or 0s for all results")
    state = call.options.text("state")
    if "state" in call.options.given and not state:
        raise UsageError("-state must be that of a result, such as failed")
    call.confirm_on_terminal("Permanently delete those results and their output files?")
    for job_id in call.operands:
        count = runs.delete_runs(call.client, job_id, age_ns=age_ns, state=state)
        noun = "run" if count == 1 else "runs"
        say(f'Deleted {count} {noun} of job "{job_id}"')
    return 0
