"""The records of the directories that `cluster apply` has applied."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.directory import DirectoryRecord
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.engine.modules import StateModule
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction

MAX_DIRECTORIES = 100

DIRECTORIES: TableSpec[str, DirectoryRecord] = TableSpec(
    "directories", key_type=str, row_type=DirectoryRecord
)


class DirectorySet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=156):
    """Store a directory's record, or delete it if it lists nothing."""

    record: DirectoryRecord


def apply_directory_set(tx: Transaction, c: DirectorySet) -> None:
    record, rows = c.record, tx.rows(DIRECTORIES)
    if not (record.created or record.declared):
        tx.delete(DIRECTORIES, record.name)
        return
    if rows.get(record.name) is None and len(rows) >= MAX_DIRECTORIES:
        raise InvalidRequestError(
            f"a cluster can have {MAX_DIRECTORIES} directories; empty one and apply it with -prune"
        )
    tx.upsert(DIRECTORIES, record.name, record)


STATE = StateModule(tables=(DIRECTORIES,), handlers=(apply_directory_set,))
