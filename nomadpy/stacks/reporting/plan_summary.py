"""Summarize a plan with one entry per service. Pure."""

from __future__ import annotations

from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.runtime.printable import each_line
from nomadpy.stacks.plan import StackPlan
from nomadpy.stacks.reporting.diff_summary import summarize

_SIGNS = {"create": "+", "remove": "-", "unchanged": " "}


def describe_services(plan: StackPlan) -> str:
    """Format a plan with the names and fields of the user's files."""
    if not (plan.changed or any(change.notes or change.losses for change in plan.changes)):
        return f'Plan for stack "{plan.state.name}": every service is unchanged.'
    jobs = plan.state.jobs | {job.id: job.job for job in plan.checked.stack.jobs}
    lines = [f'Plan for stack "{plan.state.name}":']
    for change in plan.changes:
        is_compose = JOB_FILE_KEY not in (jobs[change.job].get("Meta") or {})
        name = change.job.removeprefix(f"{plan.state.name}-") if is_compose else change.job
        lines.append(f"{_SIGNS.get(change.action, '~')} {name}: {change.action}")
        details = summarize(change.diff, is_compose=is_compose) if change.diff else []
        lines += [f"    {line}" for line in (*details, *change.notes, *change.losses)]
        lines += [f"    {line}" for line in plan.forecast.notes(change.job)]
    return each_line([*lines, *plan.describe_order(), *plan.forecast.summary()])
