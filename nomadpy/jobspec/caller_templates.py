"""Recognize a template whose text comes from whoever dispatches the job, and so can read the job's secrets."""

import posixpath
import re
from collections.abc import Iterable

from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import PermissionDeniedError

TRUST_KEY = "nomadpy_trust_callers"
"""Set to "true" in a job's `meta`, it lets any caller supply a template."""

_META = re.compile(r"(?<!\$)\$\{\s*NOMAD_META_([\w.-]+)")
_INPUTS = re.compile(r"NOMAD_INPUT_DIR|(^|/)run-inputs/")


def caller_control(source: str, payload_file: str, sent_keys: Iterable[str]) -> str:
    """Return how a caller controls a template with this `source`, or ""."""
    source = posixpath.normpath(source.replace("${NOMAD_TASK_DIR}", "local"))
    if payload_file and source == posixpath.normpath(f"local/{payload_file}"):
        return "the dispatch payload runs as a template"
    if _INPUTS.search(source):
        return "an input file runs as a template"
    if set(map(_folded, sent_keys)).intersection(map(_folded, _META.findall(source))):
        return "a dispatched value chooses the source"
    return ""


def check_untrusted_caller(job: Job) -> None:
    """Raise PermissionDeniedError if someone who cannot edit the job could supply one of its templates."""
    rules = job.parameterized_job
    if rules is None or (job.meta or {}).get(TRUST_KEY) == "true":
        return
    sent_keys = [*(rules.meta_required or ()), *(rules.meta_optional or ())]
    for task in (task for group in job.task_groups or () for task in group.tasks or ()):
        payload_file = task.dispatch_payload.file if task.dispatch_payload else ""
        for template in task.templates or ():
            if reason := caller_control(template.source_path or "", payload_file, sent_keys):
                raise PermissionDeniedError(
                    f"Permission denied: a template could reveal the job's secrets, because {reason}. "
                    f'Use a token with submit-job, or set {TRUST_KEY} = "true" in the job\'s meta block'
                )


def _folded(key: str) -> str:
    return re.sub(r"\W", "_", key).upper()
