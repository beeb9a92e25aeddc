"""Describe a directory's plan as data, text or Markdown, and save it for a later apply. Neither has a secret."""

import difflib
import json
from collections.abc import Iterator
from typing import Any, Literal

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.directory.changes import Change, FieldChange
from nomadpy.directory.objects import NEW_SECRET
from nomadpy.directory.plan import Clients, DirectoryPlan
from nomadpy.models.base import Wire
from nomadpy.models.cluster.directory import HIDDEN
from nomadpy.runtime.printable import counted, each_line, in_sentence, one_line
from nomadpy.stacks.planning.report import DIFFERS, code_block
from nomadpy.stacks.planning.saved import PlanSeal, seal_of, sealed

_SIGNS = {"create": "+", "update": "~", "delete": "-", "keep": " ", "unchanged": " "}
_MAX_NAMED = 5


class DirectoryReport(Wire, frozen=True, kw_only=True):
    """A directory's plan."""

    directory: str
    differs: bool
    changes: tuple[Change, ...]
    uncompared_secrets: tuple[str, ...] = ()
    """The secrets whose stored values may differ without showing in the changes."""

    @property
    def exit_code(self) -> int:
        """0 if the cluster matches the directory, DIFFERS if it does not, and 1 if the plan cannot be applied."""
        if any(change.error for change in self.changes):
            return 1
        return DIFFERS if self.differs else 0


class SavedPlan(Wire, frozen=True, kw_only=True):
    """The contents of a plan's file, as JSON."""

    format: Literal["directory-1"]
    cluster_id: str
    prune: bool
    report: DirectoryReport
    seals: dict[str, PlanSeal]
    """For each stack that changes."""


def report_of(plan: DirectoryPlan) -> DirectoryReport:
    """Summarize a plan."""
    return DirectoryReport(
        directory=plan.cluster.directory.name,
        differs=any(change.writes for change in plan.changes),
        changes=tuple(plan.changes),
        uncompared_secrets=tuple(plan.uncompared_secrets),
    )


def as_text(report: DirectoryReport) -> str:
    """Format a report for a terminal or a log."""
    head = f'Plan for directory "{report.directory}": {_summary(report)}.'
    return each_line([head, *_change_lines(report), *_notes(report), *_errors(report)])


def as_markdown(report: DirectoryReport) -> str:
    """Format a report for a pull request's comment or a job's summary."""
    parts = [f"### Plan for `{report.directory}`: {_summary(report)}"]
    if lines := list(_change_lines(report)):
        parts.append(code_block(lines, "diff"))
    if notes := list(_notes(report)):
        parts.append(code_block(notes))
    if errors := list(_errors(report)):
        parts += ["**This plan cannot be applied:**", code_block(errors)]
    return "\n\n".join(parts)


def _summary(report: DirectoryReport) -> str:
    actions = [change.action for change in report.changes if not change.error]
    counts = [
        f"{actions.count(action)} to {action}"
        for action in ("create", "update", "delete")
        if action in actions
    ]
    if errors := len(report.changes) - len(actions):
        counts.append(counted(errors, "error"))
    if not counts:
        return "no changes"
    if unchanged := actions.count("unchanged"):
        counts.append(f"{unchanged} unchanged")
    return ", ".join(counts)


def _change_lines(report: DirectoryReport) -> Iterator[str]:
    for change in report.changes:
        if not change.error and (change.action != "unchanged" or change.notes):
            yield f'{_SIGNS[change.action]} {change.kind} "{change.name}": {change.action}'
            details = [line for field in change.fields for line in _field_lines(field)]
            yield from (f"    {line}" for line in (*details, *change.notes))


def _field_lines(field: FieldChange) -> Iterator[str]:
    old, new = field.old, field.new
    if any(isinstance(value, str) and "\n" in value for value in (old, new)) and (
        differences := [
            line
            for line in difflib.ndiff((old or "").splitlines(), (new or "").splitlines())
            if line[0] in "+-"
        ]
    ):
        yield f"{field.path}:"
        yield from (f"  {line}".rstrip() for line in differences)
    elif old is None:
        yield f"{field.path}: {_shown(new)}"
    else:
        yield f"{field.path}: {_shown(old)} -> {_shown(new)}"


def _shown(value: Any) -> str:
    if value in (HIDDEN, NEW_SECRET):
        return str(value)
    return "(none)" if value is None else json.dumps(value, ensure_ascii=False)


def _notes(report: DirectoryReport) -> Iterator[str]:
    if missing := sorted({name for change in report.changes for name in change.missing_secrets}):
        yield f"Applying this needs {in_sentence(missing)} from -secrets."
    if report.uncompared_secrets:
        yield (
            f"Not compared with the stored values: {in_sentence(report.uncompared_secrets)}. "
            "That needs -secrets and a management token."
        )


def _errors(report: DirectoryReport) -> Iterator[str]:
    for change in report.changes:
        if change.error:
            yield from f'Error in {change.kind} "{change.name}": {change.error}'.splitlines()


def save_plan(plan: DirectoryPlan) -> SavedPlan:
    """Return what `require_saved` needs."""
    changing = {change.key for change in plan.changes if change.writes}
    return SavedPlan(
        format="directory-1",
        cluster_id=plan.cluster.response.cluster_id,
        prune=plan.prune,
        report=report_of(plan),
        seals={key.name: seal_of(row) for key, row in plan.stack_plans.items() if key in changing},
    )


def decode_plan(text: str) -> SavedPlan:
    """Parse a plan's file. Raises CliError."""
    try:
        return msgspec.json.decode(text, type=SavedPlan)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise CliError(
            one_line(
                f"This is not a saved plan of this version: {error}. Create one with `nomadpy cluster plan -out FILE`."
            )
        ) from error


def require_saved(clients: Clients, plan: DirectoryPlan, saved: SavedPlan) -> None:
    """Raise CliError unless a new plan makes exactly the changes of a saved one, from the same versions."""
    if saved.cluster_id != plan.cluster.response.cluster_id:
        raise CliError("No changes were made, because the plan was saved for another cluster.")
    expected, current = _effects(saved.report), _effects(report_of(plan))
    if names := [name for name in expected | current if expected.get(name) != current.get(name)]:
        listed = in_sentence(names[:_MAX_NAMED])
        raise CliError(
            one_line(
                f"No changes were made, because the plan is out of date for {listed}. Plan again."
            )
        )
    for key, stack_plan in plan.stack_plans.items():
        if seal := saved.seals.get(key.name):
            sealed(clients.of(key), stack_plan, seal)


def _effects(report: DirectoryReport) -> dict[str, bytes]:
    return {
        f'{change.kind} "{change.name}"': msgspec.json.encode(
            (change.action, change.version, change.fields)
        )
        for change in report.changes
        if change.writes
    }
