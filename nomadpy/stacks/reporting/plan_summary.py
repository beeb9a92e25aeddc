"""Summarize a plan with one entry per service. Pure."""

import re

from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.runtime.printable import each_line, in_sentence
from nomadpy.stacks.plan import JobChange, StackPlan
from nomadpy.stacks.reporting.diff_summary import summarize

_SIGNS = {"create": "+", "remove": "-", "unchanged": " "}
_ROUTINE_NOTE = re.compile(r'image .*|creates the volume "[^"]*" for \S+(, so updates stop .*)?')


def describe_services(plan: StackPlan, *, is_brief: bool = False) -> str:
    """Format a plan with the names and fields of the user's files. is_brief: one line for an ordinary first deployment."""
    if not (plan.changed or any(change.notes or change.losses for change in plan.changes)):
        return f'Plan for stack "{plan.state.name}": every service is unchanged.'
    jobs = plan.state.jobs | {job.id: job.job for job in plan.checked.stack.jobs}
    lines = [f'Plan for stack "{plan.state.name}":']
    names = []
    for change in plan.changes:
        is_compose = JOB_FILE_KEY not in (jobs[change.job].get("Meta") or {})
        name = change.job.removeprefix(f"{plan.state.name}-") if is_compose else change.job
        names.append(name)
        lines.append(f"{_SIGNS.get(change.action, '~')} {name}: {change.action}")
        details = summarize(change.diff, is_compose=is_compose) if change.diff else []
        lines += [f"    {line}" for line in (*details, *change.notes, *change.losses)]
        lines += [f"    {line}" for line in plan.forecast.notes(change.job, change.action)]
    if is_brief and not plan.state.jobs and all(map(_is_plain_creation, plan.changes)):
        lines = [f"{lines[0]} create {in_sentence(names)}."]
    return each_line([*lines, *plan.describe_order(), *plan.forecast.summary()])


def _is_plain_creation(change: JobChange) -> bool:
    """Whether a service is created with nothing but its image and empty volumes."""
    is_routine = all(map(_ROUTINE_NOTE.fullmatch, change.notes))
    return change.action == "create" and is_routine and not change.losses
