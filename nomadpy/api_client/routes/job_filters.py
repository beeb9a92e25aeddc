"""Filters for /v1/jobs that servers answer from an index, so that a command's cost does not depend on other jobs."""

from nomadpy.models.jobs.job import DATABASE_META
from nomadpy.models.jobs.stack_meta import STACK_KEY

STACK_MEMBERS = f'"{STACK_KEY}" in Meta and ParentID == ""'
"""The jobs of all stacks, without their children."""
DATABASES = f'"{DATABASE_META}" in Meta'
"""The jobs of all databases, and their children."""


def in_stack(name: str) -> str:
    """Select a stack's jobs and their children."""
    return f"Meta.{STACK_KEY} == {_quoted(name)}"


def children_of(job_id: str) -> str:
    """Select a job's runs and its worker pool."""
    return f"ParentID == {_quoted(job_id)}"


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
