"""The variables that hold a stack's stored state.

They are variables because they are encrypted, and because earlier versions of the CLI read them. All are below nomad/jobs,
where tokens that deploy secrets already have access.
"""

import hashlib

RECORD_PREFIX = "nomad/jobs/~stack-"
MARKER_PREFIX = "nomad/jobs/~preview-"
"""Followed by a preview's name: the variable with its expiry time."""

VARIABLES_PREFIX = "nomad/jobs/~env-"

INPUTS_ITEM = "inputs"
RECORD_ITEM = "record"
KEPT_IMAGES_ITEM = "images"
"""The record's item that lists the registry images which the servers keep for it."""
VERSION_ITEM = "version"
RECORD_VERSION = 2
"""A writer that states a version keeps the fields that it does not know."""


def record_path(stack: str) -> str:
    """Return where a stack's storage decisions are."""
    return RECORD_PREFIX + stack


def lock_path(stack: str) -> str:
    """Return the lock that lets one command at a time change a stack."""
    return f"{record_path(stack)}/lock"


def deletions_path(stack: str) -> str:
    """Return where `down -v` records how to undo it."""
    return f"{record_path(stack)}/deleted"


def variables_path(stack: str, *, previews: bool = False) -> str:
    """Return where a stack's Compose variables are. Previews have their own, so that a branch gets no production secrets."""
    return f"{VARIABLES_PREFIX}{stack}{'/previews' if previews else ''}"


def projects_path(stack: str) -> str:
    """Return where a stack's saved projects are. They contain secrets, as its variables do."""
    return f"{variables_path(stack)}/~files"


def inputs_path(job_id: str) -> str:
    """Return where the inputs of a job's versions are: next to its other secrets, so that the same policies cover them."""
    return f"nomad/jobs/{job_id}/~inputs"


def services_prefix(stack: str) -> str:
    """Return the prefix of the variables of a Compose stack's jobs, which expire with a preview."""
    return f"nomad/jobs/{stack}-"


def saved_prefix(stack: str) -> str:
    """Return the prefix of the files that a stack's services have written."""
    return f"{services_prefix(stack)}~files/"


def restore_key(name: str) -> str:
    """Return the name under which an application's restore is tracked. A job's ID may not be a valid path."""
    return f"~restore-{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def restore_path(name: str) -> str:
    """Return where the progress of an application's restore is."""
    return f"nomad/jobs/{restore_key(name)}"


def saved_path(stack: str, task: str, path: str) -> str:
    """Return the variable that all instances of a service share for one file."""
    return saved_prefix(stack) + hashlib.sha256(f"{task}:{path}".encode()).hexdigest()[:32]
