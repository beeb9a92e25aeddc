"""The web UI's operations. Each imports its own code, so that a new worker responds quickly.

They run as the agent's user, so none may read or write local files, or pass on flags that the request names.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.cli._web.variable_users import variable_users
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.stacks.requests import Row
from nomadpy.workers._web_operations import OperationRequest


class _Call(Call):
    """A command's invocation that keeps what -json would print."""

    def __init__(self, client: Client, *operands: str, flags: Row | None = None) -> None:
        # Commands read their target from the flags as well as from the client.
        target = {"namespace": client.settings.namespace, "region": client.settings.region}
        super().__init__(Options({**(flags or {}), **target}), list(operands))
        self.client = client
        self.data: Any = None

    def formatted(self, value: Any) -> bool:
        self.data = value
        return True


def _stack(client: Client, request: OperationRequest) -> Row:
    from nomadpy.cli.commands.stack_releases import _release_rows
    from nomadpy.cli.stacks.release import _service_rows, read_history
    from nomadpy.importers.jobs.stack import JOB_FILE_KEY, JobText, Stack
    from nomadpy.stacks.addresses import addresses_of
    from nomadpy.stacks.deployed import read_stack

    state = read_stack(client, client.settings.namespace, request.subject)
    if not state.jobs:
        raise ApiError(404, f'Stack "{state.name}" not found', "reading the stack")
    history = read_history(client, state)
    jobs = [
        JobText(job_id, state.namespace, "", job, {} if JOB_FILE_KEY in job["Meta"] else None)
        for job_id, job in state.jobs.items()
        if not job["Stop"]
    ]
    urls = addresses_of(_as_seen_by_browser(client, request), Stack(state.name, jobs, [], []))
    target = history.rollback_target()
    return {
        "Services": [
            {"Job": job_id, "Release": release, "URLs": [url for job, url in urls if job == job_id]}
            for job_id, release, *_ in _service_rows(client, state, history)
        ],
        "Releases": _release_rows(history) if state.can_record else None,
        "Current": [release.number for release in history.releases if history.is_current(release)],
        "RollbackTarget": target.number if target else None,
    }


def _stack_rollback(client: Client, request: OperationRequest) -> Row:
    from nomadpy.cli.commands.stack_releases import rollback

    # The release is required, so repeating the request cannot go further back.
    flags = {"dry-run": request.method == "GET", "detach": True}
    rollback.function(_Call(client, request.subject, request.query.get("release", ""), flags=flags))
    return {}


def _job_rollback_plan(client: Client, request: OperationRequest) -> Row:
    from nomadpy.cli.commands.job._rollback import rollback

    rollback.function(_Call(client, request.subject, flags={"dry-run": True}))
    return {}


def _job_releases(client: Client, request: OperationRequest) -> Row:
    from nomadpy.jobspec._releases import releases
    from nomadpy.models.jobs.job import Job

    response = client.get(f"/v1/job/{escaped(request.subject)}/versions")
    grouped = releases(msgspec.convert(response["Versions"], list[Job]))
    return {"Releases": [[job.version for job in release] for release in grouped]}


def _job_urls(client: Client, request: OperationRequest) -> Row:
    from nomadpy.stacks.addresses import job_urls

    job = client.get(f"/v1/job/{escaped(request.subject)}")
    return {"URLs": job_urls(_as_seen_by_browser(client, request), job, job["Namespace"])}


def _database(client: Client, request: OperationRequest) -> Row:
    from nomadpy._postgres.record import load
    from nomadpy.cli.commands._postgres.status import show

    if (database := load(client, request.subject)) is None:
        raise ApiError(404, f'Database "{request.subject}" not found', "reading the database")
    call = _Call(client)
    show(call, database)
    return dict(call.data)


def _role_policy(client: Client, request: OperationRequest) -> Row:
    from nomadpy.cli.commands._context_sharing import _POLICIES, _ensure_policy

    if request.subject not in _POLICIES:
        raise CliError(f'The role must be {" or ".join(_POLICIES)}, not "{request.subject}"')
    return {"Policy": _ensure_policy(client, request.subject, client.settings.namespace)}


def _as_seen_by_browser(client: Client, request: OperationRequest) -> Client:
    """Make URLs prefer the host that the browser reaches. The client still connects to the address that it was created with."""
    client.settings = client.settings._replace(address=f"//{request.host}")
    return client


OPERATIONS: dict[tuple[str, str], Callable[[Client, OperationRequest], Row]] = {
    ("GET", "stack"): _stack,
    ("GET", "stack-rollback"): _stack_rollback,
    ("PUT", "stack-rollback"): _stack_rollback,
    ("GET", "job-rollback"): _job_rollback_plan,
    ("GET", "job-releases"): _job_releases,
    ("GET", "job-urls"): _job_urls,
    ("GET", "database"): _database,
    ("GET", "variable-users"): lambda client, request: variable_users(client, request.subject),
    ("PUT", "role-policy"): _role_policy,
}
