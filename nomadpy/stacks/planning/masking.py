"""Remove the secrets, and what a plan describes in its own words, from a job's diff. Pure."""

import re
from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from nomadpy.api_client.views import view
from nomadpy.models.image_pins import PIN_KEY
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.job import Job
from nomadpy.models.user_secrets import JobRedactor
from nomadpy.stacks.requests import Row

_RELEASE = re.compile(r"/~[0-9a-f]{12}(`|$)")
_HIDDEN = (
    "env[",
    "args",
    "command",
    "entrypoint",
    "labels",
    "embeddedtmpl",
    "post_start",
    "pre_stop",
)


def masked_diff(diff: Row, old: Job, new: Job) -> JobDiff:
    """Return the diff of two jobs as anyone may see it."""
    return view(JobDiff, _masked(diff, _secret_texts(old, new)))


def _secret_texts(*jobs: Job) -> set[str]:
    """Return the values in the jobs that a viewer cannot see."""
    return set(_texts(msgspec.to_builtins(jobs))) - set(
        _texts(msgspec.to_builtins(JobRedactor().redact(jobs)))
    )


def _texts(document: Any) -> Iterator[str]:
    if isinstance(document, str):
        yield document
    elif isinstance(document, dict | list | tuple):
        for part in document.values() if isinstance(document, dict) else document:
            yield from _texts(part)


def _masked(part: Any, secrets: Collection[str]) -> Any:
    """Return a diff without the secrets, or any value that often comes from a file of secrets such as `.env`."""
    if isinstance(part, list):
        return [
            _masked(item, secrets)
            for item in part
            if not (_only_changes_variable(item) or _is_pin(item))
        ]
    if not isinstance(part, dict):
        return part
    name = str(part.get("Name")).lower()
    is_secret = any(part.get(key) in secrets for key in ("Old", "New"))
    if is_secret or name.startswith(_HIDDEN) or (name.startswith("image_mount") and "key" in name):
        return part | {key: "(hidden)" for key in ("Old", "New") if part.get(key)}
    return {key: _masked(value, secrets) for key, value in part.items()}


def _is_pin(part: Any) -> bool:
    """The plan's notes describe it."""
    return isinstance(part, dict) and part.get("Name") == f"Meta[{PIN_KEY}]"


def _only_changes_variable(part: Any) -> bool:
    """Every template names the release's variable, so its diff does not show which file changed."""
    if (
        not isinstance(part, dict)
        or part.get("Name") not in ("Template", "Secret")
        or part["Type"] != "Edited"
    ):
        return False
    fields = [field for field in part.get("Fields") or () if field["Type"] != "None"]
    return bool(fields) and all(
        _RELEASE.sub("`", field["Old"]) == _RELEASE.sub("`", field["New"]) for field in fields
    )
