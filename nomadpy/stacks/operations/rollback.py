"""Plan a stack's return to an earlier release."""

import copy
from collections.abc import Sequence
from graphlib import TopologicalSorter

import msgspec

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.routes.releases import roll_back
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.migrations import migrations_of
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.image_pins import PIN_KEY, pin_of, pins_of, registry_tag
from nomadpy.models.jobs.health import FAILED, FAILING, FAILING_REQUESTS
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.stacks.history import Release
from nomadpy.models.stacks.verdict import describe_health
from nomadpy.models.user_secrets import placeholders
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.history import History
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.lock import DeployLock
from nomadpy.stacks.operations.status import require_history, without_job_versions
from nomadpy.stacks.plan import Scope, StackPlan, plan_stack
from nomadpy.stacks.release_files import edited_variables, imported_paths
from nomadpy.stacks.releases.secrets import read_secret
from nomadpy.stacks.releases.submission import admit
from nomadpy.stacks.requests import Row, live_allocations, tasks_of
from nomadpy.stacks.selection import dependencies, job_of_service


def plan_rollback(
    client: Client,
    name: str,
    number: int | None = None,
    *,
    skip: Sequence[str] = (),
    prune: bool = False,
    run_migrations: bool = False,
    lock: DeployLock | None = None,
) -> StackPlan | None:
    """Return the plan, or None if the stack is already there and works. number: defaults to the previous good release.

    run_migrations: run that release's migrations. One that makes the schema match its code would drop the newer columns.
    """
    state, known = require_history(client, name)
    if lock:
        lock.acquire(state.namespace, state.name)
        state, known = require_history(client, name)
    is_redacted = bool(placeholders(state.jobs))
    if not state.can_record or (is_redacted and (prune or state.stored is None)):
        advice = (
            f'The token needs submit-job and the stack\'s record in namespace "{state.namespace}".'
        )
        raise ApiError(403, "Permission denied", "rolling back", advice)
    if is_redacted and known.releases:
        # Without revert-job, this is denied before anything else is reported.
        probe = {"Stack": state.name, "RollbackTo": known.releases[-1].number, "DryRun": True}
        roll_back(client, state.namespace, probe)
    if number is None:
        target, description = known.rollback_target(), "earlier good release"
    else:
        target = next((entry for entry in known.releases if entry.number == number), None)
        description = f"release {number}"
    if target is None:
        raise CliError(
            f'Stack "{state.name}" has no {description}. To list its releases, run: {_history_hint(client, state)}'
        )
    skipped = {job if job in target.jobs else job_of_service(state.specs, job) for job in skip}
    jobs = _jobs_to_restore(client, state, known, target, skipped, run_migrations=run_migrations)
    added = sorted(state.jobs.keys() - target.jobs.keys() - skipped)
    if added and not prune:
        client.warn(
            f"Release {target.number} does not have {', '.join(added)}. To remove them, add -prune."
        )
    if not (jobs or known.unfinished.rollback_to or (added and prune)):
        exception = f", not counting {', '.join(sorted(skipped))}" if skipped else ""
        text = (
            f'Stack "{state.name}" is already on release {target.number}{exception}. To choose an earlier one, '
            f"run: {_history_hint(client, state)}"
        )
        if problems := _failing_services(client, state):
            raise CliError(each_line([*problems, text]))
        client.report(text)
        return None
    if known.unfinished.rollback_to and target is known.rollback_target():
        client.report("Resuming an interrupted rollback.")
    client.report(f'Rolling back stack "{state.name}" to release {target.number}.')
    held = [job.id for job in jobs if job.id in _migrations(state, known, target)]
    if held and not run_migrations:
        client.report(
            f"Skipping {', '.join(held)}, so the schema stays as it is. To run the old version, add -run-migrations."
        )
    scope = Scope(
        prune,
        state.jobs.keys() - set(added),
        rollback_to=target.number,
        lock=lock,
        runs_migrations=run_migrations,
    )
    stack = Stack(state.name, jobs, [], [])
    if not is_redacted:
        try:
            return plan_stack(client, state, stack, scope)
        except CliError as error:
            is_denied = isinstance(error.__cause__, ApiError) and error.__cause__.code == 403
            if prune or not is_denied:
                raise
    # With revert-job, the servers submit the stored versions on the token's behalf.
    versions = {job.id: job.job["Version"] for job in jobs}
    plan = plan_stack(client, state, stack, scope._replace(versions=versions))
    admit(client, plan)
    return plan


def _failing_services(client: Client, state: StackState) -> list[str]:
    """Describe the services whose requests fail, or that are down because they crash."""
    problems = []
    for job in stack_jobs(client, state.name, state.namespace):
        if job.type != "service" or (health := job.health) is None:
            continue
        is_down = health.state in (FAILING, FAILED) and health.running < health.desired
        if is_down or health.reason_code == FAILING_REQUESTS:
            problems.append(f"{without_job_versions(describe_health(job.id, health))}.")
    return problems


def _jobs_to_restore(
    client: Client,
    state: StackState,
    known: History,
    target: Release,
    skipped: set[str],
    *,
    run_migrations: bool,
) -> list[JobText]:
    """Return the jobs that differ from the target, in dependency order. Raises CliError if any cannot be restored."""
    jobs, problems, migrations = {}, [], _migrations(state, known, target)
    # An earlier rollback or revert has skipped these by scaling them to zero.
    requested = {
        job.id
        for job in state.specs
        if run_migrations and job.id in migrations
        if not any(group.count for group in job.task_groups or ())
    }
    for job_id in sorted(target.jobs.keys() - skipped):
        if not (versions := known.versions_in(target, job_id)):
            problems.append(f"{job_id}: that version has been purged")
        # Registering a job again changes nothing, but lets a rerun follow its deployment.
        elif job_id in (*known.unfinished.jobs, *requested) or not _runs(
            client, state, known, target, job_id
        ):
            jobs[job_id] = versions[0]
            problems += [
                f"{job_id}: {obstacle}" for obstacle in _obstacles(client, state, versions[0])
            ]
    removed = target.jobs.keys() - state.jobs.keys()
    stuck = [
        f"{job_id}: it depends on {name}, which has been removed"
        for job_id, job in jobs.items()
        for name in sorted(removed.intersection(dependencies(job)))
    ]
    if problems := problems + stuck:
        head = f"No changes were made, because release {target.number} cannot be restored:"
        tail = "Deploy that release's files again, or leave these jobs as they are with -skip JOB."
        if stuck:
            tail = "Check out that release's files, and deploy them again."
        raise CliError(each_line([head, *(f"  {problem}" for problem in problems), tail]))
    order = TopologicalSorter({job_id: dependencies(job) for job_id, job in jobs.items()})
    restored = [
        _restored(client, state, _pinned(client, known, jobs[job_id]))
        for job_id in order.static_order()
        if job_id in jobs
    ]
    for job in (job for job in restored if job.id in migrations):
        for group in job.job["TaskGroups"]:
            if not run_migrations:
                group["Count"] = 0
            elif f"{job.id}/{group['Name']}" not in state.record.scaled:
                group["Count"] = group["Count"] or 1
    return restored


def _migrations(state: StackState, known: History, target: Release) -> set[str]:
    """Return the jobs that others need to complete, now or in the target release."""
    earlier = [job for job_id in target.jobs for job in known.specs_in(target, job_id).values()]
    awaited = {job_id for job in (*state.specs, *earlier) for job_id in migrations_of(job)}
    return {job.id for job in state.specs if job.id in awaited and not is_parent(job)}


def _runs(client: Client, state: StackState, known: History, release: Release, job_id: str) -> bool:
    """A job can have a release's version while its instances still run another, as when its migration has failed."""
    if not known.has_current(release, job_id):
        return False
    allocs = views(AllocationListStub, live_allocations(client, state.namespace, job_id))
    running = {alloc.job_version for alloc in allocs if alloc.desired_status == "run"}
    return running <= known.specs_in(release, job_id).keys()


def _obstacles(client: Client, state: StackState, job: Row) -> list[str]:
    current = state.jobs[view(Job, job).id]
    problems = [
        f'the rollback would revert what was written to the variable "{path}" after it was deployed'
        for path in edited_variables(client, current, job)
    ]
    problems += [
        f'its files in the variable "{path}" have been deleted'
        for path in imported_paths(job)
        if read_secret(client, path, state.namespace) is None
    ]
    return problems


def _pinned(client: Client, known: History, version: Row) -> Row:
    """Give a version from before its tags were pinned the first image that they are known to have had."""
    job = copy.deepcopy(version)
    earliest = {
        (task.name, pin.tag): pin
        for later in known.versions[job["ID"]]
        for task, pin in pins_of(view(Job, later))
    }
    for _, document in tasks_of(job):
        task = view(Task, document)
        if pin_of(task) is None and (pin := earliest.get((task.name, registry_tag(task)))):
            adopted = msgspec.structs.replace(pin, adopted=True)
            document["Meta"] = {**(task.meta or {}), PIN_KEY: adopted.encode()}
            client.warn(
                one_line(
                    f'That release did not record which image of {pin.tag} "{task.name}" ran, '
                    f"so it gets the earliest recorded one, {pin.label}."
                )
            )
    return job


def _restored(client: Client, state: StackState, version: Row) -> JobText:
    """Edit the stored document, so that fields that this version does not know are kept."""
    job, current = copy.deepcopy(version), state.jobs[version["ID"]]
    counts = {group["Name"]: group["Count"] for group in current["TaskGroups"]}
    for group in job["TaskGroups"]:
        group["Count"] = counts.get(group["Name"], group["Count"])
    job |= {"Stop": False, "Stable": False, "VersionTag": None}
    path = f"/v1/job/{escaped(job['ID'])}/submission"
    submission = find(client, path, state.namespace, version=str(job["Version"]))
    return JobText(job["ID"], state.namespace, "", job, submission)


def _history_hint(client: Client, state: StackState) -> str:
    return format_command(client.settings, "stack history", [state.name], namespace=state.namespace)
