"""Point to the stack commands when a job command affects only part of a stack."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.settings import format_command
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.runtime.printable import one_line


def warn_if_stack(client: Client, name: str) -> None:
    """Explain how to stop a stack, if there is one with this name."""
    if name in _stacks_by_job(client).values():
        remove = format_command(client.settings, "stack rm", [name])
        client.warn(
            f'"{one_line(name)}" is a stack, not a job. To remove all of its jobs and keep its volumes, '
            f"run `nomadpy down` in its directory, or: {remove}"
        )


def warn_of_split_stack(client: Client, job_id: str, namespace: str) -> None:
    """Warn that reverting a job leaves the rest of its stack on the current release."""
    stacks = _stacks_by_job(client, namespace=namespace)
    stack = stacks.pop(job_id, "")
    if stack in stacks.values():
        rollback = format_command(client.settings, "stack rollback", [stack], namespace=namespace)
        client.warn(
            one_line(
                f'The other jobs of the stack "{stack}" stay on their current release. '
                f"To put all of them on one release, run: {rollback} RELEASE"
            )
        )


def _stacks_by_job(client: Client, **query: str) -> dict[str, str]:
    try:
        selection = {"meta": True, "filter": job_filters.STACK_MEMBERS}
        jobs = client.get("/v1/jobs", selection | query, doing="listing jobs")
    except CliError:
        return {}  # A hint must not block the command or replace its error.
    return {
        job["ID"]: stack
        for job in jobs
        if (stack := (job.get("Meta") or {}).get(STACK_KEY)) and not job.get("ParentID")
    }
