"""Wait for restored jobs to work."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.models.jobs import health
from nomadpy.models.jobs.health import JobHealth
from nomadpy.restore.journal import Part
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

STALL_S = 900
"""Fresh hosts have to pull or load every image."""
_BLOCKED_S = 120


def wait_until_healthy(client: Client, parts: list[Part]) -> None:
    """Wait while any job makes progress. One that then runs only some of its instances counts as restored."""
    seen: set[tuple[object, ...]] = set()
    progress_s = 0.0
    for _ in poll():
        waiting = []
        for part in (part for part in parts if not part.is_done):
            status = _health(client, part)
            if status.state == health.STOPPED and part.note:
                start = format_command(
                    client.settings, "job start", [part.name], namespace=part.namespace
                )
                part.error = (
                    f"It is stopped, because {part.note}. Put the data back, and run: {start}"
                )
            elif status.state in (health.HEALTHY, health.SUCCEEDED, health.STOPPED):
                part.is_done, part.note, part.error = True, status.state, ""
                progress_s = SystemClock.monotonic()
            else:
                waiting.append((part, status))
                if (
                    progress := (part.namespace, part.name, status.state, status.running)
                ) not in seen:
                    seen.add(progress)
                    client.report(
                        one_line(f"  {part.name} is {status.state}: {status.reason}").rstrip(": "),
                        "job",
                        part.name,
                    )
                    progress_s = SystemClock.monotonic()
        is_settled = all(
            row.state in (health.BLOCKED, health.FAILED)
            or (row.state == health.DEGRADED and row.running)
            for _, row in waiting
        )
        if not waiting or SystemClock.monotonic() > progress_s + (
            _BLOCKED_S if is_settled else STALL_S
        ):
            break
    for part, status in waiting:
        if status.state == health.DEGRADED and status.running:
            part.is_done, part.note, part.error = True, f"degraded: {status.reason}", ""
        else:
            part.error = f"It is {status.state}: {status.reason}"


def _health(client: Client, part: Part) -> JobHealth:
    path, query = f"/v1/job/{escaped(part.name)}/health", {"namespace": part.namespace}
    try:
        document, _ = RetryingReader(client, client.warn).get_indexed(
            path, query, doing="reading a job's health"
        )
    except ApiError as error:
        if error.code != 404:
            raise
        return JobHealth(state=health.STOPPED)
    status = view(JobHealth, document)
    # A periodic job's last run may have failed before the restore, or been lost with its host.
    return JobHealth(state=health.HEALTHY) if status.last_run else status
