"""The web UI's operations. Each imports its own code, so that a new worker responds quickly.

They run as the agent's user, so none may read or write local files.
"""

import hashlib
from collections.abc import Callable

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.roles import ROLE_POLICIES, ensure_policy
from nomadpy.api_client.views import view, views
from nomadpy.models.jobs.job import Job
from nomadpy.stacks.requests import Row
from nomadpy.subprocesses.web_operations import OperationRequest
from nomadpy.ui_worker.errors import ChangedError
from nomadpy.ui_worker.variable_users import variable_users


def _stack(client: Client, request: OperationRequest) -> Row:
    from nomadpy.importers.jobs.stack import JOB_FILE_KEY, JobText, Stack
    from nomadpy.stacks.addresses import addresses_of
    from nomadpy.stacks.deployed import read_stack
    from nomadpy.stacks.operations.status import (
        list_releases,
        next_run_ns,
        read_history,
        running_releases,
    )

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
            {
                "Job": job.id,
                "Release": label,
                "URLs": [url for of, url in urls if of == job.id],
                "NextRun": next_run_ns(view(Job, state.jobs[job.id])),
            }
            for job, label in running_releases(client, state, history)
        ],
        "Releases": list_releases(history) if state.has_history else None,
        "Current": [release.number for release in history.releases if history.is_current(release)],
        "RollbackTarget": target.number if target else None,
    }


def _stack_data(client: Client, request: OperationRequest) -> Row:
    from nomadpy.stacks.deployed import read_stack
    from nomadpy.ui_worker.stack_data import read_stack_data

    state = read_stack(client, client.settings.namespace, request.subject)
    if not state.jobs:
        raise ApiError(404, f'Stack "{state.name}" not found', "reading the stack")
    jobs = views(Job, state.jobs.values())
    return dict(msgspec.to_builtins(read_stack_data(client, state.namespace, jobs)))


def _stack_rollback(client: Client, request: OperationRequest) -> Row:
    from nomadpy.stacks.lock import DeployLock
    from nomadpy.stacks.operations.rollback import plan_rollback
    from nomadpy.stacks.release import Deployer
    from nomadpy.stacks.reporting.plan_summary import describe_services

    # The release is required, so repeating the request cannot go further back.
    if not (release := request.query.get("release", "")).isdecimal() or len(release) > 18:
        raise CliError(f'The release must be a number, not "{release}"')
    is_dry_run = request.method == "GET"
    with DeployLock(client, timeout_s=0, origin="web UI") as lock:
        plan = plan_rollback(
            client, request.subject, int(release), lock=None if is_dry_run else lock
        )
        if plan is None:
            return {}
        client.report(describe_services(plan))
        # Consent covers the losses that the user saw, and no others.
        consent = hashlib.sha256(repr(plan.losses).encode()).hexdigest()[:16] if plan.losses else ""
        revision = hashlib.sha256(msgspec.json.encode(plan.revision, order="sorted")).hexdigest()
        if is_dry_run:
            plan.verify(client.settings, allow_data_loss=True)
            for loss in plan.losses:
                client.warn(f"{loss.job}: the rollback {loss}.")
            client.report("This was a dry run, so no changes were made.")
            return {"Consent": consent, "Revision": revision, "Diff": plan.describe(verbose=True)}
        if request.query.get("revision", revision) != revision:
            raise ChangedError("The application has changed since this plan.")
        deployer = Deployer(client, plan)
        deployer.submit(allow_data_loss=bool(consent) and request.query.get("consent") == consent)
        deployer.finish(0, is_detached=True)
    client.report(f'\nStack "{plan.state.name}" is rolling back to release {release}.')
    return {}


def _job_rollback_plan(client: Client, request: OperationRequest) -> Row:
    from nomadpy.stacks.operations.job_rollback import describe_job_rollback, plan_job_rollback

    plan = plan_job_rollback(client, request.subject, client.settings.namespace, allow_detach=True)
    if plan.warnings:
        client.warn(f"Warning: {plan.warnings}")
    return {"Output": describe_job_rollback(msgspec.structs.replace(plan, warnings=""))}


def _job_releases(client: Client, request: OperationRequest) -> Row:
    from nomadpy.jobspec.data_mounts import detach_warnings
    from nomadpy.jobspec.releases import releases

    response = client.get(f"/v1/job/{escaped(request.subject)}/versions")
    versions = msgspec.convert(response["Versions"], list[Job])
    return {
        "Releases": [[job.version for job in release] for release in releases(versions)],
        "Detaches": {str(job.version): detach_warnings(versions[0], job) for job in versions},
    }


def _job_urls(client: Client, request: OperationRequest) -> Row:
    from nomadpy.stacks.addresses import job_urls

    job = client.get(f"/v1/job/{escaped(request.subject)}")
    return {"URLs": job_urls(_as_seen_by_browser(client, request), job, job["Namespace"])}


def _database(client: Client, request: OperationRequest) -> Row:
    from nomadpy.postgres.record import load
    from nomadpy.postgres.status import read_status

    if (database := load(client, request.subject)) is None:
        raise ApiError(404, f'Database "{request.subject}" not found', "reading the database")
    return dict(msgspec.to_builtins(read_status(client, database)))


def _database_history(client: Client, request: OperationRequest) -> Row:
    from nomadpy.postgres.status import read_history

    return dict(msgspec.to_builtins(read_history(client, escaped(request.subject))))


def _role_policy(client: Client, request: OperationRequest) -> Row:
    if request.subject not in ROLE_POLICIES:
        raise CliError(f'The role must be {" or ".join(ROLE_POLICIES)}, not "{request.subject}"')
    return {"Policy": ensure_policy(client, request.subject, client.settings.namespace)}


def _silence_warning(client: Client, request: OperationRequest) -> Row:
    from nomadpy.api_client.routes.silences import unmatched_warning

    return {"Warning": unmatched_warning(client, client.settings.namespace, request.subject)}


def _drain_volumes(client: Client, request: OperationRequest) -> Row:
    from nomadpy.api_client.routes.drain_volumes import volume_warnings

    return {"Volumes": volume_warnings(client, escaped(request.subject))}


def _change_stack(client: Client, request: OperationRequest) -> Row:
    from nomadpy.ui_worker import stack_changes

    return dict(getattr(stack_changes, request.operation.removeprefix("stack-"))(client, request))


def _as_seen_by_browser(client: Client, request: OperationRequest) -> Client:
    """Make URLs prefer the host that the browser reaches. The client still connects to the address that it was created with."""
    client.settings = client.settings._replace(address=f"//{request.host}")
    return client


OPERATIONS: dict[tuple[str, str], Callable[[Client, OperationRequest], Row]] = {
    ("GET", "stack"): _stack,
    ("GET", "stack-data"): _stack_data,
    ("GET", "stack-rollback"): _stack_rollback,
    ("PUT", "stack-rollback"): _stack_rollback,
    ("PUT", "stack-scale"): _change_stack,
    **{
        (method, f"stack-{name}"): _change_stack
        for method in ("GET", "PUT")
        for name in ("variables", "redeploy", "compose", "restore")
    },
    ("GET", "job-rollback"): _job_rollback_plan,
    ("GET", "job-releases"): _job_releases,
    ("GET", "job-urls"): _job_urls,
    ("GET", "database"): _database,
    ("GET", "database-history"): _database_history,
    ("GET", "variable-users"): lambda client, request: variable_users(client, request.subject),
    ("GET", "silence-warning"): _silence_warning,
    ("GET", "drain-volumes"): _drain_volumes,
    ("PUT", "role-policy"): _role_policy,
}
