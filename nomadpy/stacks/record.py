"""A stack's record: its storage decisions, kept in a variable so that they outlive its jobs."""

import shlex
from collections.abc import Callable

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.variables import read_items, update_items
from nomadpy.importers.service_inputs import MountDefinition, ProjectIdentity
from nomadpy.importers.stack_storage import Backing
from nomadpy.jobspec.data_mounts import DataMount
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.nodes.volume_backup import BackupPolicy
from nomadpy.models.stacks.history import Release, record_items, unknown_fields
from nomadpy.models.stacks.variables import (
    RECORD_ITEM,
    record_path,
    restore_path,
)


class Intent(msgspec.Struct, frozen=True, omit_defaults=True):
    """A rollback of these jobs. Their half-finished state would mislead a rerun."""

    rollback_to: int = 0
    jobs: tuple[str, ...] = ()


class WrittenMounts(msgspec.Struct, frozen=True):
    """A job's Compose files, and its mounts by `mount_key`. A mount that only the image declares is None."""

    files: set[str]
    mounts: dict[str, MountDefinition | None]


def mount_key(task: str, target: str, location: str) -> str:
    """Identify a mount along with its data, so that its definition still applies after a rollback."""
    return f"{task}:{target}:{location}"


class Record(msgspec.Struct, omit_defaults=True):
    """Stored as JSON, so new fields need defaults. For `paths`, `attached`, `origins` and `baselines`, see `Deployed`."""

    releases: list[Release] = []
    """Only servers add to this, and they move it to their table at log format 16. Read `StackState.history` instead."""
    paths: dict[str, Backing] = {}
    attached: dict[str, str] = {}
    origins: dict[str, str] = {}
    volumes: dict[str, list[str]] = {}
    """The volumes that were created for each job, without generations."""
    anonymous: dict[str, str] = {}
    """The task of each anonymous volume."""
    definitions: dict[str, list[str]] = {}
    """For each job with stored data, the digests of the mounts in the files that it was last deployed from."""
    protected_tasks: set[str] = set()
    """The tasks that are known to have a volume at each of their image's VOLUME paths."""
    unfinished: Intent | None = None
    written_mounts: dict[str, WrittenMounts] = {}
    """By job. Earlier versions of the CLI drop this, and go by `definitions`."""
    without_inputs: set[str] = set()
    """The jobs that were deployed from nothing but a Compose file."""
    project: ProjectIdentity | None = None
    pins: dict[str, ImagePin] = {}
    """The images of `releases`, by key."""
    kept_pins: dict[str, ImagePin] = {}
    """By task, the images of removed services whose data remains, so that they come back with the version that wrote it."""
    left_mounts: dict[str, list[DataMount]] = {}
    """By job, the data that `down` left behind."""
    restoring_ns: int = 0
    """The time of the deletion that `up -restore` has not finished undoing."""
    scaled: dict[str, int] = {}
    """By JOB/GROUP, the count in the files that `stack scale` has overridden."""
    findings: list[str] = []
    """The keys of the findings that the last deployment reported."""
    backup_policies: dict[str, BackupPolicy] = {}
    """The schedules of erased volumes, whose earlier backups `up -restore` can still use."""
    left_readers: dict[str, list[DataMount]] = {}
    """By job, the read-only mounts of the volumes that `down` left behind, which an export needs."""
    baselines: dict[str, str] = {}
    builds: dict[str, str] = {}
    """For recent uploads, the fingerprint of what each was built from."""
    unverified: set[str] = set()
    """The volumes that gave way to edited files, until a deployment has seen that their last instances wrote nothing."""


def load_record(client: Client, namespace: str, stack: str) -> Record | None:
    """Return the record, or None if the stack has none. Raises CliError."""
    items = read_items(client, record_path(stack), namespace)
    return _decode(record_path(stack), items) if items else None


def update_record(
    client: Client, namespace: str, stack: str, change: Callable[[Record], object]
) -> Record:
    """Apply `change` to the latest record, retrying if someone else writes it first. Raises CliError."""
    path = record_path(stack)

    def change_items(items: dict[str, str]) -> dict[str, str]:
        change(record := _decode(path, items))
        if record == _decode(path, items):
            return items
        return {} if record == Record() else record_items(record, unknown_fields(items, Record))

    return _decode(path, update_items(client, path, change_items, namespace))


def _decode(path: str, items: dict[str, str]) -> Record:
    try:
        return msgspec.json.decode(items.get(RECORD_ITEM, ""), type=Record) if items else Record()
    except msgspec.DecodeError as error:
        raise CliError(
            f'The variable "{path}" is not a valid stack record: {error}. Delete it with '
            f"`nomadpy var purge {shlex.quote(path)}`; the stack loses its storage decisions, and running services keep their mounts."
        ) from error


def has_unfinished_restore(client: Client, namespace: str, name: str) -> bool:
    """Whether `backup restore` has restored only some of a stack's data. Raises CliError."""
    return bool(read_items(client, restore_path(name), namespace, optional=True))
