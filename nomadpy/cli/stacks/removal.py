"""Finish removing a stack whose jobs are gone: its volumes and its record."""

from __future__ import annotations

from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.output import say, warn
from nomadpy.cli.stacks.release import remember_generations
from nomadpy.importers.compose.storage import anonymous_volume
from nomadpy.importers.stack_storage import base_name
from nomadpy.stacks.deployed import StackState, attached_volumes
from nomadpy.stacks.record import Record, update_record
from nomadpy.stacks.requests import delete_volume, host_volumes

__all__: list[str] = []


class ActiveServices(NamedTuple):
    """The tasks and named volumes of the services whose profiles are active."""

    tasks: set[str]
    volumes: set[str]


def delete_volumes(client: Client, state: StackState, active: ActiveServices | None) -> None:
    """Delete every generation of a stack's named and anonymous volumes. Raises CliError if any is left.

    active: None to go by the record. As in Compose, bind mounts and inactive services keep their data.
    """
    record, mounts = state.record, state.deployed().mounts
    anonymous = record.anonymous | {
        anonymous_volume(state.name, task, path): task for task in mounts for path in mounts[task]
    }
    if active is None:
        doomed = set(anonymous).union(*record.volumes.values())
    else:
        doomed = active.volumes | {name for name, task in anonymous.items() if task in active.tasks}
    doomed -= {backing.source for backing in record.paths.values()}
    errors = []
    for volume in sorted(state.volumes, key=lambda volume: volume["Name"]):
        if base_name(volume["Name"]) in doomed:
            try:
                delete_volume(client, volume)
                say(f'Deleted volume "{volume["Name"]}"')
            except CliError as error:
                errors.append(str(error))
    if errors:
        raise CliError("\n".join([*errors, "The stack is down. Run the command again to retry."]))


def close_record(client: Client, state: StackState) -> list[str]:
    """Forget a removed stack's releases, and return the names of its remaining volumes."""
    names = {volume["Name"] for volume in host_volumes(client, state.namespace)}
    remaining = set(map(base_name, names))

    def change(record: Record) -> None:
        remember_generations(record, sorted(state.jobs.values(), key=lambda job: job["SubmitTime"]))
        record.releases, record.definitions, record.protected_tasks = [], {}, set()
        record.unfinished = None
        record.anonymous = {k: v for k, v in record.anonymous.items() if k in remaining}
        record.attached = {k: v for k, v in record.attached.items() if k in remaining}
        record.origins = {k: v for k, v in record.origins.items() if base_name(k) in remaining}
        record.volumes = {k: v for k, v in record.volumes.items() if remaining.intersection(v)}
        if not any(
            backing.kind == "host" or backing.source in remaining
            for backing in record.paths.values()
        ):
            record.paths = {}

    if state.can_record:
        try:
            update_record(client, state.namespace, state.name, change)
        except CliError as error:
            warn(str(error))
    stack_volumes = {*attached_volumes(list(state.jobs.values())), *state.record.anonymous}
    stack_volumes.update(
        *state.record.volumes.values(), (backing.source for backing in state.record.paths.values())
    )
    return sorted(name for name in names if base_name(name) in stack_volumes)
