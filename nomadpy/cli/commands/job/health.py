"""Shows the health that the servers report for a job, and waits for it to settle."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.rows import running_of
from nomadpy.cli.core.output import age, pairs, say, section, stamp
from nomadpy.cli.progress.stderr_tail import stderr_tail
from nomadpy.runtime.printable import each_line, one_line

Row = dict[str, Any]
_FINISHED = ("succeeded", "failed", "stopped")


def health_pairs(health: Row | None) -> list[tuple[str, object]]:
    """Return the lines for the top of `job status`. Nomad and older servers report no health."""
    if not health:
        return []
    counts = f" ({running_of(health)} running)" if health["Desired"] or health["Running"] else ""
    return [
        ("Health", health["State"] + counts),
        ("Health Since", _format_time(health["Since"])),
        *([("Reason", health["Reason"])] if health["Reason"] else []),
    ]


def show_last_run(health: Row | None) -> None:
    """Print a periodic or parameterized job's last finished run."""
    if run := (health or {}).get("LastRun"):
        rows = [
            ("ID", run["JobID"]),
            ("Result", run["State"]),
            *([("Reason", run["Reason"])] if run["Reason"] else []),
            ("Started", _format_time(run["StartTime"])),
            ("Finished", _format_time(run["FinishTime"])),
        ]
        section("Last Run", pairs(rows))


def show_stderr(client: Client, health: Row | None) -> None:
    """Print the end of the stderr of the task that the reason is about, unless that task never ran."""
    if not health or not health["Task"] or health["State"] in ("blocked", "deploying"):
        return
    if f'task "{health["Task"]}" failed to start' in health["Reason"]:
        return
    if lines := stderr_tail(client, health["AllocID"], health["Task"]):
        say("\n" + each_line(lines))


def wait_for(client: Client, job_id: str, namespace: str, *, batch: bool) -> int:
    """Wait until a batch job finishes or any other job stops deploying. Returns 0 if it succeeded or is healthy.

    Raises CliError if the user interrupts or the servers do not report health.
    """
    reader = RetryingReader(client, lambda text: say(one_line(text)))
    path, index, last_printed = f"/v1/job/{escaped(job_id)}/health", 0, None
    try:
        while True:
            query = {"namespace": namespace, "index": index or None, "wait": "10s"}
            health, index = reader.get_indexed(path, query, doing="waiting for the job")
            state, reason = health["State"], health["Reason"]
            if state in _FINISHED or not (batch or state == "deploying"):
                break
            if state not in ("healthy", "deploying") and reason != last_printed:
                say(one_line(f'Job "{job_id}" is {state}: {reason}'))
                last_printed = reason
    except KeyboardInterrupt as cause:
        from nomadpy.cli.progress.follow import INTERRUPTED

        hint = format_command(client.settings, "job status", [job_id], namespace=namespace)
        raise CliError(
            f"Stopped waiting. The job is still running. To check on it, run: {hint}",
            status=INTERRUPTED,
        ) from cause
    except ApiError as error:
        if error.code != 404:
            raise
        raise CliError(
            f'Cannot wait for job "{job_id}": it was purged, or the servers do not report job health',
        ) from error
    verb = state if state in ("succeeded", "failed") else f"is {state}"
    say(one_line(f'Job "{job_id}" {verb}' + (f": {reason}" if reason else "")))
    show_stderr(client, health)
    if health.get("ReasonCode") in ("failing-requests", "failing-dependency"):
        # Its tasks work, and this version may be the repair.
        return 0
    # A stopped job has no reason if someone stopped it, as opposed to a count of zero.
    return 0 if state in ("healthy", "succeeded") or (state == "stopped" and reason) else 1


def _format_time(time_ns: int) -> str:
    return f"{stamp(time_ns)} ({age(time_ns)})"
