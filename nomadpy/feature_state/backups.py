"""The state of cluster backups: when each item was last backed up and tested."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.backups import BackupRecord, ItemKey
from nomadpy.state.engine.modules import StateModule
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.future_times import all_of, events, within

BACKUP_RECORDS: TableSpec[ItemKey, BackupRecord] = TableSpec(
    "backup_records", key_type=ItemKey, row_type=BackupRecord
)


class BackupRecordsUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=122):
    """Store the results of backups and test restores. None deletes a record."""

    changes: list[tuple[ItemKey, BackupRecord | None]]


def apply_backup_records_update(tx: Transaction, c: BackupRecordsUpdate) -> None:
    for key, record in c.changes:
        if record is None:
            tx.delete(BACKUP_RECORDS, key)
        else:
            tx.put(BACKUP_RECORDS, key, record)


STATE = StateModule(
    tables=(BACKUP_RECORDS,),
    handlers=(apply_backup_records_update,),
    time_rules={
        BACKUP_RECORDS: all_of(
            events("backup_time", "attempt_time"), within("test", events("time", "passed_time"))
        ),
    },
)
