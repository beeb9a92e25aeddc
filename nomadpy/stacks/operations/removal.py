"""Remove a stack: its jobs, then its volumes and its record."""

from collections.abc import Callable
from copy import deepcopy
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, if_interrupted
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.releases import delete_stack
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.routes.volumes import NO_VOLUME, set_volume_aside, volume_details
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import views
from nomadpy.importers.compose.storage import anonymous_volume
from nomadpy.importers.stack_storage import base_name
from nomadpy.jobspec.data_mounts import DataMount, data_mounts
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.jobs.job import JobListStub
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_backup import EXPIRING_REASONS, VolumeCopy
from nomadpy.models.stacks.variables import projects_path
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import remove
from nomadpy.stacks.data_changes import delete_moved_files, discarded
from nomadpy.stacks.deployed import StackState, attached_volumes, read_stack
from nomadpy.stacks.operations.deletions import (
    Deletion,
    end_restore,
    load_deletions,
    save_deletions,
)
from nomadpy.stacks.record import Record, update_record
from nomadpy.stacks.release import remember_generations, remember_pins
from nomadpy.stacks.requests import delete_volume, host_volumes
from nomadpy.stacks.stopping import stop_in_order

_AFTER_DELETION = "This does not erase what an earlier `down -v` kept. See `nomadpy volume copy list` and `nomadpy volume backup list`."
BackUp = Callable[[Client, list[HostVolume]], dict[str, str]]
"""Backs up the volumes that it can, and returns the backup's ID for each of theirs."""


class ActiveServices(NamedTuple):
    """The tasks and named volumes of the services whose profiles are active."""

    tasks: set[str]
    volumes: set[str]


def take_down(
    client: Client,
    name: str,
    jobs: list[JobListStub],
    active: ActiveServices | None,
    *,
    volumes: bool,
    confirm: Callable[[list[str]], None] | None = None,
    back_up: BackUp | None = None,
) -> list[str]:
    """Stop and remove a stack's jobs, and optionally its volumes. Returns those that are kept. Raises CliError.

    confirm: called with the names of the volumes to delete. back_up: with this, the deletion can be undone.
    """
    namespaces = {job.namespace for job in jobs} or {client.settings.namespace or "default"}
    states = [read_stack(client, namespace, name) for namespace in sorted(namespaces)]
    for state in states:
        if volumes and not jobs and not _doomed_volumes(state, active):
            advice = _AFTER_DELETION if load_deletions(client, state) else "Check its name."
            client.warn(
                one_line(
                    f'Stack "{name}" has no jobs or volumes to delete in namespace "{state.namespace}". {advice}'
                )
            )
        if volumes and (doomed := _doomed_volumes(state, active)):
            _check_may_delete(client, doomed)
            if confirm:
                confirm([volume.name for volume in doomed])
        for job in state.jobs.values():
            for loss in discarded(client, state, job, None):
                if not loss.alloc_id:
                    client.report(one_line(f"{loss.job}: {loss.target} is kept for the next `up`"))
                    continue
                if not volumes or back_up:
                    raise CliError(
                        one_line(
                            f"No changes were made: removing {loss.job} {loss}. To keep it, run "
                            f"`nomadpy up` first. To discard it, run `nomadpy job stop -purge {loss.job}`."
                        )
                    )
                client.warn(one_line(f"{loss.job}: {loss}"))
        delete_moved_files(client, state, state.specs)
    data = "some volumes may be deleted" if volumes else "its volumes are kept"
    undo = ", or `up -restore` to undo it" if volumes and back_up else ""
    with if_interrupted(
        f"The stack may be partly down, and {data}. Run the command again to finish{undo}."
    ):
        # A new instance must not start on a volume that an old one still writes to.
        stop_in_order(client, jobs)
        deletions = {
            state.namespace: _record_deletion(client, state, doomed, back_up)
            for state in states
            if volumes and back_up and (doomed := _doomed_volumes(state, active))
        }
        remove(client, jobs, client.listener)
        kept = []
        for state in states:
            try:
                if volumes:
                    if not back_up and state.can_record:
                        _remember_schedules(client, state, _doomed_volumes(state, active))
                    delete_volumes(client, state, active, deletions.get(state.namespace))
                    if state.record.restoring_ns:
                        update_record(client, state.namespace, name, end_restore)
                    _report_copies(client, _doomed_volumes(state, active))
            finally:
                kept += close_record(client, state)
    return kept


def _record_deletion(
    client: Client, state: StackState, doomed: list[HostVolumeStub], back_up: BackUp
) -> Deletion:
    volumes = [volume_details(client, stub) for stub in doomed]
    deletion = Deletion(SystemClock.now_ns(), deepcopy(state.record))
    _close(deletion.record, state, {base_name(row["Name"]) for row in state.volumes})
    deletions, ids = load_deletions(client, state), {volume.id for volume in volumes}
    if not state.jobs and deletions and any(volume.id in ids for volume in deletions[-1].volumes):
        deletion = deletions.pop()  # This finishes an interrupted deletion.
    deletion.volumes = [volume for volume in deletion.volumes if volume.id not in ids] + volumes
    earlier = {key: backup for key, backup in deletion.backups.items() if key not in ids}
    deletion.backups = earlier | back_up(client, volumes)
    try:
        save_deletions(client, state, [*deletions, deletion])
    except CliError as error:
        raise CliError(
            f"{error}\nThe stack is stopped, but its volumes were kept, because deleting them could not be undone. "
            "To delete them anyway, add -erase."
        ) from error
    return deletion


def _remember_schedules(client: Client, state: StackState, erased: list[HostVolumeStub]) -> None:
    policies = {stub.name: volume_details(client, stub).backup for stub in erased}

    def remember(record: Record) -> None:
        record.backup_policies = {k: v for k, v in (record.backup_policies | policies).items() if v}

    update_record(client, state.namespace, state.name, remember)


def _report_copies(client: Client, deleted: list[HostVolumeStub]) -> None:
    """Only an operator deletes the copies that nodes have set aside."""
    ids = {volume.id for volume in deleted}
    rows = readable(client, "/v1/volumes/copies") if ids else None
    if names := sorted(
        {
            copy.name
            for copy in views(VolumeCopy, rows or [])
            if copy.volume_id in ids and copy.reason not in EXPIRING_REASONS
        }
    ):
        client.warn(
            one_line(
                f"Set-aside copies of {', '.join(names)} remain. See `nomadpy volume copy list`."
            )
        )


def _check_may_delete(client: Client, volumes: list[HostVolumeStub]) -> None:
    """Check the token with a volume ID that cannot exist, so that a denial leaves the stack running."""
    try:
        delete_volume(client, HostVolumeStub(id=NO_VOLUME, namespace=volumes[0].namespace))
    except ApiError as error:
        if error.code == 403:
            raise CliError(
                f"No changes were made: deleting {', '.join(volume.name for volume in volumes)} requires the "
                "host-volume-delete capability, which this token lacks. Omit -v to keep the data, or ask an "
                "administrator to run this command."
            ) from error


def _doomed_volumes(state: StackState, active: ActiveServices | None) -> list[HostVolumeStub]:
    record, mounts = state.record, state.deployed().mounts
    anonymous = record.anonymous | {
        anonymous_volume(state.name, task, path): task for task in mounts for path in mounts[task]
    }
    if active is None:
        doomed = set(anonymous).union(*record.volumes.values())
    else:
        doomed = active.volumes | {name for name, task in anonymous.items() if task in active.tasks}
    doomed -= {backing.source for backing in record.paths.values()}
    listed = sorted(views(HostVolumeStub, state.volumes), key=lambda volume: volume.name)
    return [volume for volume in listed if base_name(volume.name) in doomed]


def delete_volumes(
    client: Client,
    state: StackState,
    active: ActiveServices | None,
    deletion: Deletion | None = None,
) -> None:
    """Delete every generation of a stack's named and anonymous volumes. Raises CliError if any is left.

    active: None to go by the record. As in Compose, bind mounts and inactive services keep their data.
    deletion: set aside the volumes that it has no backup of.
    """
    errors, can_undo = [], deletion is not None
    for volume in _doomed_volumes(state, active):
        try:
            if deletion is None or volume.id in deletion.backups:
                delete_volume(client, volume)
                how = f" after backup {deletion.backups[volume.id]}" if deletion else ""
            elif set_volume_aside(client, volume):
                how = "; its host keeps the data for a day, unless its disk fills up"
            else:
                how, can_undo = "; its plugin or the servers' version cannot set it aside", False
            client.report(f'Deleted volume "{volume.name}"{how}', "volume", volume.name)
        except CliError as error:
            errors.append(error)
    if errors:
        is_denied = any(isinstance(error, ApiError) and error.code == 403 for error in errors)
        how = "with a token that may delete volumes" if is_denied else "to retry"
        raise CliError(
            "\n".join([*map(str, errors), f"The stack is down. Run the command again {how}."])
        )
    if can_undo:
        undo = format_command(client.settings, "up", ["-restore"], namespace=state.namespace)
        client.report(f"To undo this, run with your usual flags: {undo}")


def close_record(client: Client, state: StackState) -> list[str]:
    """Forget a removed stack's releases, and return the names of its remaining volumes."""
    names = {stub.name for stub in views(HostVolumeStub, host_volumes(client, state.namespace))}
    remaining = set(map(base_name, names))
    try:
        if state.can_record:
            update_record(
                client, state.namespace, state.name, lambda record: _close(record, state, remaining)
            )
            if read_items(client, projects_path(state.name), state.namespace, optional=True):
                write_items(client, projects_path(state.name), {}, state.namespace)
    except CliError as error:
        client.warn(str(error))
    try:
        if state.stored is not None:
            delete_stack(client, state.namespace, state.name)
    except CliError as error:
        client.warn(str(error))
    stack_volumes = {*attached_volumes(state.specs), *state.record.anonymous}
    stack_volumes.update(
        *state.record.volumes.values(), (backing.source for backing in state.record.paths.values())
    )
    return sorted(name for name in names if base_name(name) in stack_volumes)


def _close(record: Record, state: StackState, remaining: set[str]) -> None:
    remember_generations(record, state.specs)
    record.releases, record.protected_tasks, record.without_inputs = [], set(), set()
    record.unfinished = record.project = None
    record.scaled, record.findings = {}, []
    mounts = record.left_mounts | {job.id: data_mounts(job) for job in state.specs}
    left = {job: [m for m in mounts[job] if _has_data(m, remaining)] for job in mounts}
    record.left_mounts = left = {job: left[job] for job in left if left[job]}
    readers = {
        job: [m for m in listed if m.read_only and base_name(m.source) in remaining]
        for job, listed in (
            record.left_readers | {job.id: data_mounts(job) for job in state.specs}
        ).items()
    }
    record.left_readers = {job: listed for job, listed in readers.items() if listed}
    record.written_mounts = {k: v for k, v in record.written_mounts.items() if k in left}
    record.definitions = {k: v for k, v in record.definitions.items() if k in left}
    record.anonymous = {k: v for k, v in record.anonymous.items() if k in remaining}
    record.attached = {k: v for k, v in record.attached.items() if k in remaining}
    record.origins = {k: v for k, v in record.origins.items() if base_name(k) in remaining}
    record.baselines = {k: v for k, v in record.baselines.items() if base_name(k) in remaining}
    record.volumes = {k: v for k, v in record.volumes.items() if remaining.intersection(v)}
    if not any(
        backing.kind == "host" or backing.source in remaining for backing in record.paths.values()
    ):
        record.paths = {}
    # A service without a volume can still migrate the stack's database.
    record.pins = {}
    remember_pins(record, state.specs)
    has_data = record.volumes or record.anonymous or record.paths
    if not (has_data or remaining.intersection(attached_volumes(state.specs))):
        record.kept_pins = {}


def _has_data(mount: DataMount, remaining: set[str]) -> bool:
    if mount.kind == "host":
        return not (mount.read_only or why_not_data(mount.source, mount.target))
    return not mount.read_only and base_name(mount.source) in remaining
