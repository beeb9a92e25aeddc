"""Summarize a plan with one entry per service. Pure."""

import re

from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.runtime.printable import each_line, in_sentence
from nomadpy.stacks.plan import JobChange, StackPlan
from nomadpy.stacks.reporting.diff_summary import summarize

SIGNS = {"create": "+", "remove": "-", "unchanged": " "}
_ROUTINE_NOTE = re.compile(r'image .*|creates the volume "[^"]*" for \S+(, so updates stop .*)?')


def describe_services(plan: StackPlan, *, is_brief: bool = False) -> str:
    """Format a plan with the names and fields of the user's files. is_brief: one line for an ordinary first deployment."""
    if not (plan.changed or any(change.notes or change.losses for change in plan.changes)):
        head = f'Plan for stack "{plan.state.name}": every service is unchanged.'
        return each_line([head, *plan.database_notes, *plan.describe_drift()])
    lines = [f'Plan for stack "{plan.state.name}":']
    names = []
    for change in plan.changes:
        name = service_name(plan, change)
        names.append(name)
        lines.append(f"{SIGNS.get(change.action, '~')} {name}: {change.action}")
        lines += [f"    {line}" for line in details_of(plan, change)]
    if is_brief and not plan.state.jobs and all(map(_is_plain_creation, plan.changes)):
        lines = [f"{lines[0]} create {in_sentence(names)}."]
    return each_line(
        [
            *lines,
            *plan.database_notes,
            *plan.describe_order(),
            *plan.forecast.summary(),
            *plan.describe_drift(),
        ]
    )


def service_name(plan: StackPlan, change: JobChange) -> str:
    """Return the name that a job has in the user's files."""
    return (
        change.job.removeprefix(f"{plan.state.name}-") if _is_compose(plan, change) else change.job
    )


def details_of(plan: StackPlan, change: JobChange) -> list[str]:
    """Return a line for each thing that happens to a job."""
    settings = summarize(change.diff, is_compose=_is_compose(plan, change)) if change.diff else []
    forecast = plan.forecast.notes(change.job, change.action)
    return [*settings, *change.notes, *map(str, change.losses), *forecast]


def _is_compose(plan: StackPlan, change: JobChange) -> bool:
    planned = (job.job for job in plan.checked.stack.jobs if job.id == change.job)
    job = next(planned, None) or plan.state.jobs[change.job]
    return JOB_FILE_KEY not in (job.get("Meta") or {})


def _is_plain_creation(change: JobChange) -> bool:
    """Whether a service is created with nothing but its image and empty volumes."""
    is_routine = all(map(_ROUTINE_NOTE.fullmatch, change.notes))
    return change.action == "create" and is_routine and not change.losses
