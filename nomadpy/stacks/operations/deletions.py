"""Record the volumes that `down -v` has deleted, so that `up -restore` can bring them back. Functions raise CliError."""

from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.settings import format_command
from nomadpy.importers.jobs.stack import MAX_VARIABLE_BYTES
from nomadpy.models.gotime import from_ns
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.stacks.variables import deletions_path
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.record import Record

_MAX_DELETIONS = 10
_ITEM = "deletions"


class Deletion(msgspec.Struct):
    """record: as `down` would have left it. backups: by volume ID. A volume without one was set aside on its node."""

    time_ns: int
    record: Record
    volumes: list[HostVolume] = []
    backups: dict[str, str] = {}

    @property
    def time(self) -> str:
        """The value that selects this deletion in `-restore-from`."""
        return f"{from_ns(self.time_ns)[:19]}Z"


def load_deletions(client: Client, state: StackState) -> list[Deletion]:
    """Return a stack's deletions, oldest first."""
    items = read_items(client, deletions_path(state.name), state.namespace, optional=True)
    try:
        return msgspec.json.decode(items.get(_ITEM, "[]"), type=list[Deletion])
    except msgspec.DecodeError as error:
        raise CliError(
            f'The variable "{deletions_path(state.name)}" is damaged ({error}). Delete it.'
        ) from error


def save_deletions(client: Client, state: StackState, deletions: Sequence[Deletion]) -> None:
    """Store as many of the newest deletions as fit."""
    kept = list(deletions[-_MAX_DELETIONS:])
    while len(kept) > 1 and len(msgspec.json.encode(kept)) + len(_ITEM) > MAX_VARIABLE_BYTES:
        del kept[0]
    items = {_ITEM: msgspec.json.encode(kept).decode()} if kept else {}
    write_items(client, deletions_path(state.name), items, state.namespace)


def warn_of_empty_volumes(client: Client, state: StackState) -> None:
    """Tell someone who deploys after `down -v` how to get the data back. A teammate or a script may have deleted it."""
    existing = {row["Name"] for row in state.volumes}
    for deletion in load_deletions(client, state)[-1:]:
        if not existing.issuperset(volume.name for volume in deletion.volumes):
            words = ["-restore-from", deletion.time]
            undo = format_command(client.settings, "up", words, namespace=state.namespace)
            client.warn(
                f"The stack starts without the data that `down -v` deleted. To get that back, within a day unless it was backed up, run: {undo}"
            )


def end_restore(record: Record) -> None:
    """Allow deployments again."""
    record.restoring_ns = 0
