"""Keep a stack's Compose variables in the cluster, and the inputs that each version of its jobs was deployed with."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.variables import read_items, update_items, write_items
from nomadpy.importers.jobs.stack import MAX_VARIABLE_BYTES
from nomadpy.importers.service_inputs import NOT_STORED, ServiceInputs
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.history import MAX_RELEASES, digest
from nomadpy.stacks.requests import Row, job_versions

_ITEM = "inputs"
_NAME = re.compile(r"[\w.\[\]-]+")

JobInputs = dict[str, ServiceInputs]
"""By task."""


class _Version(msgspec.Struct):
    job_modify_index: int
    digest: str
    tasks: JobInputs


def variables_path(stack: str, *, previews: bool = False) -> str:
    """Return where a stack's variables are. Previews have their own, so that a branch gets no production secrets."""
    return f"nomad/jobs/~env-{stack}{'/previews' * previews}"


def read_variables(client: Client, namespace: str, path: str) -> dict[str, str]:
    """Return a stack's variables, or none if the token cannot read them. Raises CliError."""
    return read_items(client, path, namespace, optional=True)


def change_variables(
    client: Client, namespace: str, path: str, changes: Mapping[str, str | None]
) -> None:
    """Set some of a stack's variables, and remove those whose value is None. Raises CliError."""
    # A malformed name may be part of a secret, so the error does not repeat it.
    if not all(
        _NAME.fullmatch(name) and "\0" not in (value or "") for name, value in changes.items()
    ):
        raise CliError("Use names such as DB_PASSWORD, and values without null characters.")

    def change(before: dict[str, str]) -> dict[str, str]:
        if unknown := [name for name in changes if changes[name] is None and name not in before]:
            raise CliError(f"No changes were made: the stack has no variable {', '.join(unknown)}.")
        return {name: value for name, value in {**before, **changes}.items() if value is not None}

    update_items(client, path, change, namespace)


def unused_variables(client: Client, namespace: str, stack: str, names: Iterable[str]) -> list[str]:
    """Return the variables that a deployed stack is known not to refer to."""
    try:
        state = read_stack(client, namespace, stack)
        jobs = [job for key, job in state.jobs.items() if key not in state.record.without_inputs]
        inputs = [read_inputs(client, job) for job in jobs]
    except CliError:  # A token that can only write variables gets no advice.
        return []
    tasks = [task for job in inputs for task in (job or {}).values()]
    if not state.jobs or None in inputs or any(".env" in task.env_files for task in tasks):
        return []
    used = {name for task in tasks for name in task.variables}
    return [name for name in names if name not in used and not name.startswith("COMPOSE_")]


def inputs_path(job_id: str) -> str:
    """Return a path next to the job's other secrets, so that the same policies cover it."""
    return f"nomad/jobs/{job_id}/~inputs"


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


def save_inputs(client: Client, job: Row, tasks: JobInputs) -> None:
    """Record what a stored job was deployed with, unless it has never had any inputs. Raises CliError."""
    stored, new = _versions(client, job), _Version(job["JobModifyIndex"], digest(job), tasks)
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
    write_items(client, inputs_path(job["ID"]), items, job["Namespace"])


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
