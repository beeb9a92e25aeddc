"""Describe a plan for a review, as data, text or Markdown. A report has no secrets."""

import re
from collections.abc import Sequence

from nomadpy.api_client.client import Settings
from nomadpy.api_client.errors import CliError
from nomadpy.models.base import Wire
from nomadpy.runtime.printable import each_line, in_sentence, one_line
from nomadpy.stacks.plan import Action, StackPlan
from nomadpy.stacks.planning.drift import Drift
from nomadpy.stacks.reporting.plan_summary import SIGNS, details_of, service_name

DIFFERS = 2
"""The exit code for a cluster that does not match its files."""


class ServicePlan(Wire, frozen=True, kw_only=True):
    """What a deployment does to one service."""

    service: str
    job_id: str
    action: Action
    details: tuple[str, ...] = ()


class PlanReport(Wire, frozen=True, kw_only=True):
    """A stack's plan."""

    stack: str
    namespace: str
    differs: bool
    """Whether the cluster differs from the files, or may. A task that only runs again does not count."""
    services: tuple[ServicePlan, ...] = ()
    drift: tuple[Drift, ...] = ()
    orphans: tuple[str, ...] = ()
    """The jobs that are no longer in the files, and that the plan leaves running."""
    unset_variables: tuple[str, ...] = ()
    """The variables that have neither a value nor a default."""
    notes: tuple[str, ...] = ()
    error: str = ""
    """Why a deployment would be rejected, or ""."""

    @property
    def exit_code(self) -> int:
        """0 if the cluster matches the files, DIFFERS if it does not, and 1 if the plan cannot be applied."""
        if self.error:
            return 1
        return DIFFERS if self.differs else 0


def report_of(plan: StackPlan, settings: Settings, *, allow_data_loss: bool = False) -> PlanReport:
    """Summarize a plan. settings: for the commands that its error suggests."""
    error = ""
    try:
        plan.verify(settings, allow_data_loss=allow_data_loss)
    except CliError as rejection:
        error = str(rejection)
    services = tuple(
        ServicePlan(
            service=service_name(plan, change),
            job_id=change.job,
            action=change.action,
            details=tuple(details_of(plan, change)),
        )
        for change in plan.changes
    )
    unset = unset_variables(plan)
    notes = [
        *plan.database_notes,
        *plan.describe_order(),
        *plan.forecast.summary(),
        *plan.describe_drift(),
    ]
    if unset:
        notes.append(f"Not set: {in_sentence(unset)}. Store secrets with `nomadpy stack env set`.")
    return PlanReport(
        stack=plan.state.name,
        namespace=plan.state.namespace,
        differs=bool(plan.changes_jobs or plan.drift or plan.checked.obsolete or plan.database),
        services=services,
        drift=tuple(plan.drift),
        orphans=tuple(plan.checked.obsolete),
        unset_variables=tuple(unset),
        notes=tuple(notes),
        error=error,
    )


def as_text(report: PlanReport) -> str:
    """Format a report for a terminal or a log."""
    head = f'Plan for stack "{report.stack}" in namespace "{report.namespace}": {_summary(report)}.'
    return each_line([head, *service_lines(report), *report.notes, *report.error.splitlines()])


def as_markdown(report: PlanReport) -> str:
    """Format a report for a pull request's comment or a job's summary."""
    name = re.sub(r"[^\w/-]", "?", f"{report.namespace}/{report.stack}")
    parts = [f"### Plan for `{name}`: {_summary(report)}"]
    if lines := service_lines(report):
        parts.append(code_block(lines, "diff"))
    if report.notes:
        parts.append(code_block(report.notes))
    if report.error:
        parts += ["**This plan cannot be applied:**", code_block(report.error.splitlines())]
    return "\n\n".join(parts)


def code_block(lines: Sequence[str], language: str = "text") -> str:
    """Quote lines in Markdown, so that nothing in them becomes a link, a mention or HTML."""
    text = "\n".join(map(one_line, lines))
    longest_run = max(map(len, re.findall("`+", text)), default=0)
    fence = "`" * max(3, longest_run + 1)
    return f"{fence}{language}\n{text}\n{fence}"


def _summary(report: PlanReport) -> str:
    if not report.differs:
        return "no changes"
    actions = [row.action for row in report.services]
    counts = [
        f"{actions.count(action)} {action if action == 'unchanged' else f'to {action}'}"
        for action in sorted(set(actions), key=lambda action: (action == "unchanged", action))
    ]
    if report.drift:
        counts.append(f"{len({row.job_id for row in report.drift})} with drift")
    if report.orphans:
        counts.append(f"{len(report.orphans)} no longer in the files")
    return ", ".join(counts)


def service_lines(report: PlanReport) -> list[str]:
    """Return the lines for the services that change."""
    lines = []
    for row in report.services:
        if row.action != "unchanged" or row.details:
            lines.append(f"{SIGNS.get(row.action, '~')} {row.service}: {row.action}")
            lines += [f"    {line}" for line in row.details]
    return lines


def unset_variables(plan: StackPlan) -> list[str]:
    """Return those without a value or a default. Lowercase names are left out, because the text after a $ may be a password."""
    storage = plan.checked.stack.storage
    checkouts = storage.checkouts.values() if storage else ()
    return sorted(
        {
            name
            for checkout in checkouts
            for name, defaults in checkout.defaults.items()
            if name.isupper() and not all(defaults)
        }
    )
