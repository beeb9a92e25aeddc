"""The `stack history` and `stack rollback` commands."""

from __future__ import annotations

import copy
from graphlib import TopologicalSorter

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import single_namespace
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import age, each_line, say, section, table, warn
from nomadpy.cli.progress.stack_rollout import follow_stack
from nomadpy.cli.stacks.plan import ALLOW_DATA_LOSS, Plan
from nomadpy.cli.stacks.release import StackRelease, read_history, services_table
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.history import History
from nomadpy.stacks.record import Release, record_path
from nomadpy.stacks.release_files import edited_variables, imported_paths
from nomadpy.stacks.requests import Row, find
from nomadpy.stacks.selection import dependencies, job_of_service

__all__: list[str] = []


class _DryRunFinished(Exception):  # noqa: N818
    """Stops a rollback after its plan."""


@command(
    "stack history [options] <stack>",
    "List a stack's last ten releases, and show which one each service is running.",
    flags=(JSON,),
    operands=(1, 1),
)
def history(call: Call) -> int:
    """List a stack's releases."""
    state, known = _read(call)
    if not call.formatted(_release_rows(known)):
        rows = [
            (release.number, known.status(release), age(release.time_ns), release.description)
            for release in reversed(known.releases)
        ]
        empty = "No releases are recorded. The next deployment starts the history."
        say(table("Release|Status|Submitted|Description", rows) if rows else empty)
        section("Services", services_table(call.client, state, known))
    return 0


@command(
    "stack rollback [options] <stack> [<release>]",
    "Return every service of a stack to the previous good release, or to the given one, along with the "
    "files and secrets that `up` uploaded for it.\n\n"
    "Counts, the data in volumes, and variables that you wrote with `var set` do not change.",
    flags=(
        Flag(
            "dry-run", "Print the plan, which names the secrets that would be reverted, and exit."
        ),
        Flag("detach", "Exit after registering the jobs instead of monitoring them."),
        Flag("prune", "Remove the jobs that were added after that release."),
        many(
            "skip", "Leave this service as it is, such as a migration. Can be repeated.", "service"
        ),
        ALLOW_DATA_LOSS,
        VERBOSE,
    ),
    operands=(1, 2),
)
def rollback(call: Call) -> int:
    """Roll a stack back to an earlier release."""
    state, known = _read(call)
    target = _target(call, state, known)
    jobs = _jobs_to_restore(call, state, known, target)
    added = sorted(state.jobs.keys() - target.jobs.keys() - _skipped(call, state, target))
    if added and not call.options.on("prune"):
        warn(
            f"Release {target.number} does not have {', '.join(added)}. To remove them, add -prune."
        )
    is_resumed = bool(known.unfinished.rollback_to) and target is known.rollback_target()
    if not (jobs or known.unfinished.rollback_to or (added and call.options.on("prune"))):
        say(
            f'Stack "{state.name}" is already on release {target.number}. To choose an earlier one, '
            f"run: {_history_hint(call, state)}"
        )
        return 0

    def review(plan: Plan) -> None:
        plan.show()
        plan.check(from_files=False)
        plan.check_volumes_exist()
        if call.options.on("dry-run"):
            raise _DryRunFinished

    if is_resumed:
        say("Resuming an interrupted rollback.")
    say(f'Rolling back stack "{state.name}" to release {target.number}.')
    keep = state.jobs.keys() - set(added)
    release = StackRelease(call, state, Stack(state.name, jobs, [], []), keep)
    try:
        applied = release.apply(review, target.number)
    except _DryRunFinished:
        say("This was a dry run, so no changes were made.")
        return 0
    status = 0 if call.options.on("detach") else follow_stack(call, applied.registered)
    status = release.conclude(status)
    if status:
        warn(f'\nThe rollback of stack "{state.name}" failed.')
    else:
        verb = "is rolling" if call.options.on("detach") else "was rolled"
        say(
            f'\nStack "{state.name}" {verb} back to release {target.number}. Your local files are unchanged.'
        )
    return status


def _release_rows(known: History) -> list[Row]:
    return [
        {
            "Release": release.number,
            "Status": known.status(release),
            "SubmitTime": release.time_ns,
            "Description": release.description,
            "JobVersions": {
                job_id: [job["Version"] for job in known.versions_in(release, job_id)]
                for job_id in release.jobs
            },
        }
        for release in reversed(known.releases)
    ]


def _read(call: Call) -> tuple[StackState, History]:
    state = read_stack(call.client, single_namespace(call) or "default", slug(call.operand()))
    if not state.jobs:
        raise CliError(
            f'Stack "{call.operand()}" not found in this namespace. To list all stacks, run: '
            "nomadpy stack ls -namespace='*'"
        )
    if not state.can_record:
        raise CliError(
            f'This token cannot read the stack\'s history in "{record_path(state.name)}".'
        )
    return state, read_history(call.client, state)


def _target(call: Call, state: StackState, known: History) -> Release:
    if len(call.operands) == 1:
        target, description = known.rollback_target(), "earlier good release"
    elif not call.operands[1].isdecimal():
        raise UsageError(f'The release must be a number, not "{call.operands[1]}"')
    else:
        target = next(
            (entry for entry in known.releases if str(entry.number) == call.operands[1]), None
        )
        description = f"release {call.operands[1]}"
    if target is None:
        raise CliError(
            f'Stack "{state.name}" has no {description}. To list its releases, run: {_history_hint(call, state)}'
        )
    return target


def _skipped(call: Call, state: StackState, target: Release) -> set[str]:
    return {
        name if name in target.jobs else job_of_service(list(state.jobs.values()), name)
        for name in call.options.many("skip")
    }


def _jobs_to_restore(
    call: Call, state: StackState, known: History, target: Release
) -> list[JobText]:
    """Return the jobs that differ from the target, in dependency order. Raises CliError if any cannot be restored."""
    jobs, problems = {}, []
    for job_id in sorted(target.jobs.keys() - _skipped(call, state, target)):
        if not (versions := known.versions_in(target, job_id)):
            problems.append(f"{job_id}: that version has been purged")
        # Registering a job again changes nothing, but lets a rerun follow its deployment.
        elif job_id in known.unfinished.jobs or not known.has_current(target, job_id):
            jobs[job_id] = versions[0]
            problems += [
                f"{job_id}: {obstacle}" for obstacle in _obstacles(call, state, versions[0])
            ]
    if problems:
        head = f"No changes were made, because release {target.number} cannot be restored:"
        tail = "Deploy that release's files again, or leave these jobs as they are with -skip JOB."
        raise CliError(each_line([head, *(f"  {problem}" for problem in problems), tail]))
    order = TopologicalSorter({job_id: dependencies(job) for job_id, job in jobs.items()})
    return [
        _restored(call, state, jobs[job_id]) for job_id in order.static_order() if job_id in jobs
    ]


def _obstacles(call: Call, state: StackState, job: Row) -> list[str]:
    current = state.jobs[job["ID"]]
    problems = [
        f'the rollback would revert what was written to the variable "{path}" after it was deployed'
        for path in edited_variables(call.client, current, job)
    ]
    problems += [
        f'its files in the variable "{path}" have been deleted'
        for path in imported_paths(job)
        if find(call.client, f"/v1/var/{path}", state.namespace) is None
    ]
    return problems


def _restored(call: Call, state: StackState, version: Row) -> JobText:
    job, current = copy.deepcopy(version), state.jobs[version["ID"]]
    counts = {group["Name"]: group["Count"] for group in current["TaskGroups"]}
    for group in job["TaskGroups"]:
        group["Count"] = counts.get(group["Name"], group["Count"])
    job |= {"Stop": False, "Stable": False, "VersionTag": None}
    path = f"/v1/job/{escaped(job['ID'])}/submission"
    submission = find(call.client, path, state.namespace, version=str(job["Version"]))
    return JobText(job["ID"], state.namespace, "", job, submission)


def _history_hint(call: Call, state: StackState) -> str:
    return proposed(call.client.settings, "stack history", [state.name], namespace=state.namespace)
