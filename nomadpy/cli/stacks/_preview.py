"""Name a branch's preview, and tell the servers when to delete it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import import_inputs, single_namespace
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import UsageError
from nomadpy.cli.core.output import now_ns, parse_duration, say, stamp
from nomadpy.cli.files.application import application_files, is_compose
from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import slug
from nomadpy.models.jobs._preview import EXPIRES, MARKER_PREFIX, preview_name
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.cluster import supports_release_files

_HOUR_NS = 3600 * 10**9
_MAX_TTL_NS = 8760 * _HOUR_NS


def stack_of_preview(call: Call) -> str:
    """Return the stack name for -preview, or "" without that flag. Raises CliError."""
    if "preview" not in call.options.given:
        return ""
    branch, project = call.options.text("preview"), call.options.text("name")
    # An unset variable in a pipeline must not select the production stack.
    if not branch.strip() or branch.startswith("-"):
        raise UsageError("-preview requires a branch name")
    if not project:
        paths = application_files(call.options.many("f"))
        require_compose(paths)
        try:
            project = Project(import_inputs(call, paths, "")).inputs.name
        except NomadError as error:
            raise CliError(f"Error: {error.message}") from error
    return preview_name(slug(project), branch)


def require_compose(paths: list[str]) -> None:
    """Raise UsageError for job files, whose copies would share names and volumes with the original."""
    if not is_compose(paths):
        raise UsageError("-preview applies only to Compose files.")


@contextmanager
def expiring(call: Call, stack: str) -> Iterator[None]:
    """Make a preview expire -ttl after its deployment, even one that fails or is killed. Raises CliError."""
    ttl_ns = parse_duration(call.options.text("ttl", "72h")) or 0
    if not 0 < ttl_ns <= _MAX_TTL_NS:
        raise UsageError("-ttl must be a duration of up to 8760h, such as 72h")
    # Servers gained both features with the same log format.
    if not supports_release_files(call.client, single_namespace(call) or "default"):
        raise CliError(
            "No changes were made: previews cannot expire until every server is upgraded and you run "
            "`nomadpy cluster finalize`."
        )
    set_expiry(call, stack, now_ns() + max(ttl_ns, _HOUR_NS))
    yield
    expiry_ns = now_ns() + ttl_ns
    set_expiry(call, stack, expiry_ns)
    say(
        f"This preview and its volumes will be deleted at {stamp(expiry_ns)}, unless you deploy it again."
    )


def set_expiry(call: Call, stack: str, expiry_ns: int) -> None:
    """Store a preview's expiry time. Raises CliError."""
    items = {EXPIRES: stamp(expiry_ns), "branch": call.options.text("preview")}
    path = f"/v1/var/{MARKER_PREFIX}{stack}"
    call.client.put(path, {"Items": items}, doing="setting the preview's expiry")
