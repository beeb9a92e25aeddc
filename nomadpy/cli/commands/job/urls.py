"""Shows where a job can be reached."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli.core.output import section, warn
from nomadpy.runtime.printable import each_line
lazy from nomadpy.stacks.addresses import job_urls

_MAX_SHOWN = 10


def show_urls(client: Client, job: dict[str, Any], namespace: str) -> None:
    """Print the job's URLs, if it has any. A failed query does not fail the command."""
    groups = job.get("TaskGroups") or ()
    holders = [holder for group in groups for holder in (group, *(group.get("Tasks") or ()))]
    if job.get("Stop") or not any(h.get("Networks") or h.get("Services") for h in holders):
        return
    try:
        urls = job_urls(client, job, namespace)
    except CliError as error:
        if not (isinstance(error, ApiError) and error.code in (403, 404)):
            warn(f"Cannot show the job's URLs. {error}")
        return
    if len(urls) > _MAX_SHOWN:
        urls[_MAX_SHOWN:] = [f"and {len(urls) - _MAX_SHOWN} more"]
    if urls:
        section("URLs", each_line(urls))
