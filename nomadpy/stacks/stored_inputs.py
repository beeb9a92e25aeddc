"""Keep a stack's Compose variables in the cluster, and the inputs that each version of its jobs was deployed with."""

import base64
import re
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, ignoring_status
from nomadpy.api_client.routes.variables import read_items, update_items, write_items
from nomadpy.importers.jobs.stack import MAX_VARIABLE_BYTES
from nomadpy.importers.saved_project import SavedProject
from nomadpy.importers.service_inputs import NOT_STORED, ServiceInputs
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.stacks.history import MAX_RELEASES, Release, digest
from nomadpy.models.stacks.variables import INPUTS_ITEM, inputs_path, projects_path, variables_path
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.releases.secrets import secret_items, store_secret
from nomadpy.stacks.requests import Row, job_versions

_ITEM = INPUTS_ITEM
_NAME = re.compile(r"[\w.\[\]-]+")
_MAX_PROJECT_BYTES = 16 << 20

JobInputs = dict[str, ServiceInputs]
"""By task."""


class _Version(msgspec.Struct):
    job_modify_index: int
    digest: str
    tasks: JobInputs


def read_variables(client: Client, namespace: str, path: str) -> dict[str, str]:
    """Return a stack's variables, references if the token can only list them, or else none. Raises CliError."""
    return secret_items(client, path, namespace, optional=True)


def change_variables(
    client: Client,
    namespace: str,
    path: str,
    changes: Mapping[str, str | None],
    check: Callable[[Mapping[str, str]], None] | None = None,
) -> None:
    """Set some of a stack's variables, and remove those whose value is None. Raises CliError.

    check: gets the values that the write would replace, and raises to prevent it.
    """
    # A malformed name may be part of a secret, so the error does not repeat it.
    if not all(
        _NAME.fullmatch(name) and "\0" not in (value or "") for name, value in changes.items()
    ):
        raise CliError("Use names such as DB_PASSWORD, and values without null characters.")

    def change(before: dict[str, str]) -> dict[str, str]:
        if check:
            check(before)
        if unknown := [name for name in changes if changes[name] is None and name not in before]:
            raise CliError(f"No changes were made: the stack has no variable {', '.join(unknown)}.")
        return {name: value for name, value in {**before, **changes}.items() if value is not None}

    update_items(client, path, change, namespace)


def unused_variables(client: Client, namespace: str, stack: str, names: Iterable[str]) -> list[str]:
    """Return the variables that a deployed stack is known not to refer to."""
    try:
        states = variable_states(client, read_stack(client, namespace, stack))
    except CliError:  # A token that can only write variables gets no advice.
        return []
    return [name for name in names if states.get(name) == "unused"]


def variable_states(client: Client, state: StackState) -> dict[str, str]:
    """Return whether each variable is `deployed`, `pending`, `not set`, `unused` or `unknown`. Raises CliError."""
    stored = read_items(client, variables_path(state.name), state.namespace)
    jobs = [job for key, job in state.jobs.items() if key not in state.record.without_inputs]
    inputs = [read_inputs(client, job) for job in jobs]
    running: dict[str, set[str | None]] = {name: set() for name in stored}
    for task in (task for job in inputs for task in (job or {}).values()):
        dotenv = dict.fromkeys(stored) | task.env_files[".env"] if ".env" in task.env_files else {}
        for name, value in (*dotenv.items(), *task.variables.items()):
            running.setdefault(name, set()).add(value)

    def state_of(name: str, values: set[str | None]) -> str:
        if name not in stored:
            return "not set" if values == {None} else "deployed"
        if values - {stored[name], NOT_STORED}:
            return "pending"
        if NOT_STORED in values or None in inputs or not state.jobs or name.startswith("COMPOSE_"):
            return "unknown"
        return "deployed" if values else "unused"

    return {name: state_of(name, running[name]) for name in sorted(running)}


def read_projects(
    client: Client, state: StackState, *, optional: bool = True
) -> list[SavedProject]:
    """Return the projects that a stack's releases were deployed from, oldest first. Raises CliError.

    optional: return none if the token cannot read them.
    """
    path = projects_path(state.name)
    if not (items := read_items(client, path, state.namespace, optional=optional)):
        return []
    try:
        packed = zlib.decompressobj().decompress(base64.b64decode(items[_ITEM]), _MAX_PROJECT_BYTES)
        return [row for row in msgspec.msgpack.decode(packed, type=list[SavedProject]) if row.paths]
    except KeyError, ValueError, zlib.error, msgspec.DecodeError:
        client.warn(f'Ignoring the damaged variable "{path}".')
        return []


def save_project(
    client: Client, state: StackState, project: SavedProject, releases: Sequence[Release]
) -> None:
    """Add a project, and drop those that no release needs or that do not fit. Raises CliError.

    A project that cannot be saved matters only to `stack redeploy`, which reports it.
    """
    if is_preview(state.name) or not _packed([project]):
        return
    used = {job.digest for release in releases for job in release.jobs.values()}
    with ignoring_status(403):
        stored = read_projects(client, state)
        kept = [old for old in stored if (old.job_digests & used) - project.job_digests]
        kept = [*kept, project][-MAX_RELEASES:]
        while not (text := _packed(kept)):
            del kept[0]
        if kept != stored:
            write_items(client, projects_path(state.name), {_ITEM: text}, state.namespace)


def _packed(projects: list[SavedProject]) -> str:
    """Return "" if they are too large, or have a file name that is not Unicode."""
    try:
        text = base64.b64encode(zlib.compress(msgspec.msgpack.encode(projects))).decode()
    except UnicodeError:
        return ""
    return text if len(text) + len(_ITEM) <= MAX_VARIABLE_BYTES else ""


def read_inputs(client: Client, job: Row) -> JobInputs | None:
    """Return what a stored job was deployed with, or None if that is unknown. Raises CliError."""
    if not (stored := _versions(client, job)):
        return None
    current, versions = digest(job), job_versions(client, job["Namespace"], job["ID"])
    # An upgrade can add fields to stored jobs, which changes their digests.
    indexes = {version["JobModifyIndex"] for version in versions if digest(version) == current}
    for version in reversed(stored):
        if version.digest == current or version.job_modify_index in indexes:
            return version.tasks
    # Something else has changed the job, so the values may be stale.
    return _without_values(stored[-1].tasks)


def save_inputs(client: Client, job: Row, tasks: JobInputs, job_digest: str = "") -> None:
    """Record what a job was deployed with, unless it has never had any inputs. Raises CliError.

    job_digest: required unless `job` is the stored document.
    """
    stored = _versions(client, job)
    new = _Version(job["JobModifyIndex"], job_digest or digest(job), tasks)
    if stored[-1:] == [new] or not (
        stored or any(inputs != ServiceInputs() for inputs in tasks.values())
    ):
        return
    versions = [*(old for old in stored if old.digest != new.digest), new][-MAX_RELEASES:]
    while not _fits(versions) and len(versions) > 1:
        del versions[0]
    if not _fits(versions):
        new.tasks = _without_values(tasks)
    items = {_ITEM: msgspec.json.encode(versions).decode()}
    store_secret(client, inputs_path(job["ID"]), items, job["Namespace"])


def _versions(client: Client, job: Row) -> list[_Version]:
    items = read_variables(client, job["Namespace"], inputs_path(job["ID"]))
    try:
        return msgspec.json.decode(items.get(_ITEM, "[]"), type=list[_Version])
    except msgspec.DecodeError:
        client.warn(f'Ignoring the damaged variable "{inputs_path(job["ID"])}".')
        return []


def _fits(versions: list[_Version]) -> bool:
    return len(msgspec.json.encode(versions)) + len(_ITEM) <= MAX_VARIABLE_BYTES


def _without_values(tasks: JobInputs) -> JobInputs:
    return {
        task: msgspec.structs.replace(
            inputs,
            variables={name: value and NOT_STORED for name, value in inputs.variables.items()},
            env_files={
                path: dict.fromkeys(env, NOT_STORED) for path, env in inputs.env_files.items()
            },
        )
        for task, inputs in tasks.items()
    }
