"""Backup.*: the cluster's backup policy."""

from nomadpy.models import calls
from nomadpy.models.cluster.backup_calls import (
    Authorization,
    BackupTask,
    BackupWrite,
    DatabaseRequest,
    KeysWrite,
    LostServersWrite,
    RelayGrant,
    RelayRequest,
    RepositoryLocations,
    RepositoryRequest,
    StorageCheck,
    TaskResult,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write

STATUS = read("Backup.Status", "operator:read")
# Whoever chooses the destination, or has the recovery file, can read all of the cluster's data.
ENABLE = write("Backup.Enable", BackupWrite, "management", slow=True, node_wait_s=90)
DISABLE = write("Backup.Disable", calls.Write, "management")
RECOVERY_FILE = read("Backup.RecoveryFile", "management")
REPLACE_KEYS = write("Backup.ReplaceKeys", KeysWrite, "management", slow=True, node_wait_s=90)
RETIRE_SERVERS = write(
    "Backup.RetireServers", LostServersWrite, "management", slow=True, node_wait_s=90
)
RUN = write("Backup.Run", calls.Write, "operator:write")
TEST = write("Backup.Test", calls.Write, "operator:write")
# A job can read its own variable, so this capability already reveals the passphrase.
DATABASE_REPOSITORY = read("Backup.DatabaseRepository", "namespace:submit-job")

RELAY_GRANT = Method(
    name="Backup.RelayGrant", request=RelayRequest, reply=RelayGrant, where="read", roles=AGENTS
)
# These must not be forwarded to the leader, which would not see the node's certificate.
OPEN_REPOSITORY = Method(
    name="Backup.OpenRepository",
    request=RepositoryRequest,
    reply=RepositoryLocations,
    where="any",
    roles=AGENTS,
)
AUTHORIZE_REPOSITORY = Method(
    name="Backup.AuthorizeRepository",
    request=RepositoryRequest,
    reply=Authorization,
    where="any",
    roles=AGENTS,
)
AUTHORIZE_DATABASE = Method(
    name="Backup.AuthorizeDatabase",
    request=DatabaseRequest,
    reply=Authorization,
    where="any",
    roles=AGENTS,
)
AWAIT_FENCE = Method(
    name="Server.AwaitBackupFence", request=calls.Write, reply=Answer, where="leader", roles=SERVERS
)
CHECK_SERVER = Method(
    name="Server.CheckStorage", request=StorageCheck, reply=TaskResult, where="any", roles=SERVERS
)
CHECK_NODE = Method(
    name="ClientBackup.CheckStorage",
    request=StorageCheck,
    reply=TaskResult,
    where="node",
    roles=SERVERS,
)
RUN_TASK = Method(
    name="ClientBackup.Run", request=BackupTask, reply=TaskResult, where="node", roles=SERVERS
)
