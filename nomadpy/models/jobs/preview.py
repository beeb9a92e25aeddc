"""Preview naming. A preview is a copy of a stack that the servers delete when it expires.

Its name prefixes those of its jobs, volumes and variables, and ends in a digest to avoid collisions with other stacks.
"""

import hashlib
import re

EXPIRES = "expires"
"""The item of a preview's marker variable that is its expiry time, in RFC 3339."""
PREVIEW_DISK_PLUGIN = "preview-disk"
"""The built-in host volume plugin for the volumes whose power `chaos -preview` cuts."""
_JOB = re.compile(r"[a-z0-9-]{1,20}-pv[0-9a-f]{8}-")
_CHAOS_JOB = re.compile(r"([a-z0-9-]{1,10}-)?chaos-[0-9a-f]{3,8}-pv[0-9a-f]{8}-")


def preview_name(project: str, branch: str) -> str:
    """Return a DNS label that is short enough to survive when the names derived from it are truncated."""
    readable = re.sub(r"[^a-z0-9]+", "-", f"{project[:10]}-{branch}".lower())[:20].strip("-")
    digest = hashlib.sha256(f"{project}\0{branch}".encode(errors="replace")).hexdigest()
    return f"{readable or 'stack'}-pv{digest[:8]}"


def is_preview(stack: str) -> bool:
    """Return whether `preview_name` could have produced this name."""
    return re.fullmatch(r"[a-z0-9-]{1,20}-pv[0-9a-f]{8}", stack) is not None


def is_preview_job(job_id: str) -> bool:
    """Return whether a job is named like one of a preview."""
    return _JOB.match(job_id) is not None


def is_chaos_preview_job(job_id: str) -> bool:
    """Return whether a job is named like one of `chaos -preview`, whose branch is `chaos-` and some hex digits."""
    return _CHAOS_JOB.match(job_id) is not None
