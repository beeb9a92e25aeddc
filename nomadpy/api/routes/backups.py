"""/v1/backup."""

from nomadpy.api.context import Route
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models.cluster.backup_calls import BackupWrite, KeysWrite, LostServersWrite
from nomadpy.models.cluster.backups import BackupChange, EncryptionKeys, LostServers
from nomadpy.rpc.methods import backups

_enable = upserter(
    backups.ENABLE,
    BackupChange,
    lambda body, options: BackupWrite(change=body, options=options),
    key="",
    mismatch="",
    conditional=True,
)
_replace_keys = upserter(
    backups.REPLACE_KEYS,
    EncryptionKeys,
    lambda body, options: KeysWrite(keys=body, options=options),
    key="",
    mismatch="",
)
_retire_servers = upserter(
    backups.RETIRE_SERVERS,
    LostServers,
    lambda body, options: LostServersWrite(lost=body, options=options),
    key="",
    mismatch="",
)

ROUTES = [
    Route("GET", "/v1/backup", reader(backups.STATUS, switches=("probe",))),
    Route("PUT POST", "/v1/backup", _enable),
    Route("DELETE", "/v1/backup", writer(backups.DISABLE)),
    Route("PUT POST", "/v1/backup/run", writer(backups.RUN)),
    Route("PUT POST", "/v1/backup/test", writer(backups.TEST)),
    Route("PUT POST", "/v1/backup/keys", _replace_keys),
    Route("PUT POST", "/v1/backup/retired-servers", _retire_servers),
    Route("GET", "/v1/backup/recovery-file", reader(backups.RECOVERY_FILE)),
    Route("GET", "/v1/backup/database", reader(backups.DATABASE_REPOSITORY, words=("name",))),
]
