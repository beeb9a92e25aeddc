"""Combine the servers' warnings about a stack's jobs. Pure."""

import re
from collections.abc import Iterable

_HEADING = re.compile(r"\A\d+ warnings?:\n")
_STACK_ADVICE = {
    "use -preserve-counts to keep the current count": "to keep a count, set it in the file",
    "use -preserve-counts=false to apply": "use `nomadpy job scale` to apply",
}
"""The servers suggest flags of `job run`, which stack commands do not have."""


def combined_warnings(warnings: Iterable[tuple[str, str]]) -> list[str]:
    """Return each distinct warning once, with the jobs that it applies to. warnings: job IDs and their responses' text."""
    jobs: dict[str, list[str]] = {}
    for job_id, text in warnings:
        notes = _HEADING.sub("", text)
        for advice, replacement in _STACK_ADVICE.items():
            notes = notes.replace(advice, replacement)
        for note in filter(None, map(str.strip, notes.split("\n* "))):
            jobs.setdefault(note, []).append(job_id)
    return [f"Warning for {', '.join(ids)}: {note}" for note, ids in jobs.items()]
