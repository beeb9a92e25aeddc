"""Format a job diff for `job plan` and `job history`."""

import difflib
from typing import Any

CONTEXT_LINES = 3
MAX_COMPARED_LINES = 2000
"""Matching lines takes quadratic time, so a longer changed region is shown as replaced."""
_MARKS = {"Added": "+", "Deleted": "-", "Edited": "+/-", "None": ""}


def diff_lines(diff: dict[str, Any], *, whole: bool = False) -> list[str]:
    """Format a job diff with +, -, and +/- markers, omitting unchanged parts.

    Added and removed blocks are listed by name only, unless `whole` is set.
    """
    lines = [f'{_mark(diff)}Job: "{diff["ID"]}"']
    if whole or diff["Type"] in ("Edited", "None"):
        lines += _parts(diff, "")
    for group in diff.get("TaskGroups") or []:
        counts = ", ".join(
            f"{n} {update_type}" for update_type, n in sorted((group.get("Updates") or {}).items())
        )
        if group["Type"] == "None" and not counts:
            continue
        lines.append(
            f'{_mark(group)}Task Group: "{group["Name"]}"' + (f" ({counts})" if counts else "")
        )
        if whole or group["Type"] in ("Edited", "None"):
            lines += _parts(group, "  ")
        for task in group.get("Tasks") or []:
            notes = ", ".join(task.get("Annotations") or [])
            if task["Type"] == "None" and not notes:
                continue
            lines.append(
                f'  {_mark(task)}Task: "{task["Name"]}"' + (f" ({notes})" if notes else "")
            )
            if whole or task["Type"] in ("Edited", "None"):
                lines += _parts(task, "    ")
    return lines


def _parts(diff: dict[str, Any], indent: str) -> list[str]:
    lines = [line for field in diff.get("Fields") or [] for line in _field(field, indent)]
    for part in diff.get("Objects") or []:
        lines.append(f"{indent}{_mark(part)}{part['Name']} {{")
        lines += _parts(part, indent + "  ")
        lines.append(f"{indent}}}")
    return lines


def _field(field: dict[str, Any], indent: str) -> list[str]:
    notes = field.get("Annotations") or []
    note = f" ({', '.join(notes)})" if notes else ""
    kind, name, old, new = field["Type"], field["Name"], field["Old"], field["New"]
    if "\n" in old or "\n" in new:
        body = [f"{indent}    {line}" for line in text_diff(old, new)]
        return [f"{indent}{_mark(field)}{name}:{note}", *body]
    values = {
        "Added": f'"{new}"',
        "Deleted": f'"{old}"',
        "Edited": f'"{old}" => "{new}"',
        "None": f'"{new}"',
    }
    return [f"{indent}{_mark(field)}{name}: {values.get(kind, new)}{note}"]


def text_diff(old: str, new: str) -> list[str]:
    """Compare multiline texts, such as templates, marking lines with - and + and eliding unchanged ones."""
    before, after = _lines(old), _lines(new)
    start = _common_length(before, after)
    end = _common_length(before[start:][::-1], after[start:][::-1])
    removed, added = before[start : len(before) - end], after[start : len(after) - end]
    marked = [f"  {line}" for line in before[:start]]
    if max(len(removed), len(added)) > MAX_COMPARED_LINES:
        marked += [f"- {line}" for line in removed] + [f"+ {line}" for line in added]
    else:
        for kind, a, b, c, d in difflib.SequenceMatcher(None, removed, added).get_opcodes():
            marked += [f"{' ' if kind == 'equal' else '-'} {line}" for line in removed[a:b]]
            marked += [f"+ {line}" for line in added[c:d] if kind != "equal"]
    marked += [f"  {line}" for line in before[len(before) - end :]]
    output: list[str] = []
    for at, line in enumerate(marked):
        if any(
            neighbor[0] != " "
            for neighbor in marked[max(at - CONTEXT_LINES, 0) : at + CONTEXT_LINES + 1]
        ):
            output.append(line)
        elif output[-1:] != ["..."]:
            output.append("...")
    return output


def _common_length(left: list[str], right: list[str]) -> int:
    differences = (at for at, (a, b) in enumerate(zip(left, right, strict=False)) if a != b)
    return next(differences, min(len(left), len(right)))


def _lines(text: str) -> list[str]:
    """Split a text so that a changed line ending or final newline changes a line."""
    *lines, last = text.replace("\r", "\\r").replace("\t", "\\t").split("\n")
    return [*lines, f"{last} (no newline at end)"] if last else lines


def _mark(diff: dict[str, Any]) -> str:
    mark = _MARKS.get(diff["Type"], "")
    return f"{mark} " if mark else "  "
