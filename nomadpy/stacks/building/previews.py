"""Name a branch's preview, and tell the servers when to delete it."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from ipaddress import IPv4Network

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.variables import write_items
from nomadpy.importers.compose.project import project_name
from nomadpy.importers.inputs import Sandbox
from nomadpy.importers.model import slug
from nomadpy.local.application import is_compose
from nomadpy.models.jobs.preview import EXPIRES, preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.apply import remove
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.jobs import stack_jobs
from nomadpy.stacks.reporting.probes import resolve
from nomadpy.stacks.stopping import stop_in_order

_HOUR_NS = 3600 * 10**9
_MAX_TTL_NS = 8760 * _HOUR_NS
_JOB = re.compile(r"([A-Za-z0-9-]+/)?[\w-]+", re.ASCII)
_HOST_NAME = re.compile(r"([\w-]{1,63}\.)+[A-Za-z][\w-]{0,62}", re.ASCII)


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


def allow_outside(sandbox: Sandbox, entries: Sequence[str]) -> Sandbox:
    """Add the exceptions of -allow-outside to a sandbox, and return it. Raises UsageError."""
    sandbox.is_open = "network" in entries
    for entry in (entry for entry in entries if entry != "network"):
        if _JOB.fullmatch(entry):
            sandbox.jobs.append(entry)
        elif _HOST_NAME.fullmatch(entry):
            sandbox.allowed_names.add(entry.lower())
            # The cluster's own names have no address here. The job behind one is allowed separately.
            if not (sandbox.is_open or entry.lower().endswith((".nomad", ".consul"))):
                addresses = _addresses(entry)
                sandbox.egress += addresses
                sandbox.outside_names.update(dict.fromkeys(addresses, entry))
        else:
            sandbox.egress.append(_block(entry))
    return sandbox


def _addresses(host: str) -> list[str]:
    if addresses := [address for address in resolve(host) or () if ":" not in address]:
        return addresses
    raise UsageError(f'-allow-outside "{host[:80]}" has no IPv4 address. Use a CIDR block.')


def _block(entry: str) -> str:
    try:
        return str(IPv4Network(entry))
    except ValueError as error:
        raise UsageError(
            f'-allow-outside "{entry[:80]}" must be a job ID, a host name, an IPv4 address or CIDR block, '
            'or "network", without a port'
        ) from error


@contextmanager
def expiring(client: Client, stack: str, branch: str, ttl_ns: int) -> Iterator[None]:
    """Make a preview expire after its deployment, even one that fails or is killed. Raises CliError."""
    if not 0 < ttl_ns <= _MAX_TTL_NS:
        raise UsageError("-ttl must be a duration of up to 8760h, such as 72h")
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
