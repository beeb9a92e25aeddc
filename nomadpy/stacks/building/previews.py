"""Name a branch's preview, and tell the servers when to delete it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.variables import write_items
from nomadpy.importers.compose.project import project_name
from nomadpy.importers.model import slug
from nomadpy.local.application import is_compose
from nomadpy.models.jobs.preview import EXPIRES, preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.apply import remove
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.cluster import supports_release_files
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.stopping import stop_in_order

_HOUR_NS = 3600 * 10**9
_MAX_TTL_NS = 8760 * _HOUR_NS


def check_branch(branch: str) -> None:
    """Raise UsageError without a name. An unset variable in a pipeline must not select the production stack."""
    if not branch.strip() or branch.startswith("-"):
        raise UsageError("-preview requires a branch name")


def preview_stack(sources: Sources, branch: str) -> str:
    """Return the name of a branch's stack. Raises CliError."""
    check_branch(branch)
    return preview_name(original_stack(sources), branch)


def original_stack(sources: Sources) -> str:
    """Return the name of the stack that a preview copies. Raises CliError."""
    project = sources.name
    if not project:
        require_compose(sources.paths)
        try:
            project = project_name(sources.inputs())
        except NomadError as error:
            raise CliError(f"Error: {error.message}") from error
    return slug(project)


def require_compose(paths: list[str]) -> None:
    """Raise UsageError for job files, whose copies would share names and volumes with the original."""
    if not is_compose(paths):
        raise UsageError("-preview applies only to Compose files.")


@contextmanager
def expiring(client: Client, stack: str, branch: str, ttl_ns: int) -> Iterator[None]:
    """Make a preview expire after its deployment, even one that fails or is killed. Raises CliError."""
    if not 0 < ttl_ns <= _MAX_TTL_NS:
        raise UsageError("-ttl must be a duration of up to 8760h, such as 72h")
    # Servers gained both features with the same log format.
    if not supports_release_files(client, client.settings.namespace or "default"):
        raise CliError(
            "No changes were made: previews cannot expire until every server is upgraded and you run "
            "`nomadpy cluster finalize`."
        )
    set_expiry(client, stack, branch, SystemClock.now_ns() + max(ttl_ns, _HOUR_NS))
    yield
    expiry = set_expiry(client, stack, branch, SystemClock.now_ns() + ttl_ns)
    client.report(
        f"This preview and its volumes will be deleted at {expiry}, unless you deploy it again."
    )


def set_expiry(client: Client, stack: str, branch: str, expiry_ns: int) -> str:
    """Store a preview's expiry time, and return it as text. Raises CliError."""
    expiry = f"{datetime.fromtimestamp(expiry_ns / 1e9, UTC):%Y-%m-%dT%H:%M:%SZ}"
    write_items(client, MARKER_PREFIX + stack, {EXPIRES: expiry, "branch": branch})
    return expiry


def remove_preview(client: Client, stack: str, branch: str) -> bool:
    """Remove a preview's jobs, and have the servers delete the rest. Returns whether it had any jobs."""
    jobs = stack_jobs(client, stack)
    stop_in_order(client, jobs)
    remove(client, jobs, client.listener)
    set_expiry(client, stack, branch, SystemClock.now_ns())
    return bool(jobs)
