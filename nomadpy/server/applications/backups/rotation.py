"""Backup.ReplaceKeys: send new backups to new repositories, with keys that the caller has already saved."""

from msgspec.structs import replace

from nomadpy.backups.keys import key_errors
from nomadpy.models.cluster.backup_calls import KeysWrite
from nomadpy.models.cluster.settings import BACKUPS_FENCED
from nomadpy.models.envelope import Answer
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.server.applications.backups.fence import BackupFence
from nomadpy.server.applications.backups.secrets import load_secrets, settings_write
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.backup_policy import policy_of
from nomadpy.state.tables.restore_mode import is_isolated, is_rehearsal


async def replace_keys(
    core: Core, store: SettingsStore, fence: BackupFence, request: KeysWrite
) -> Answer:
    """Store the keys, and request backups. Repeating the request only requests backups again."""
    keys = request.keys
    state = core.snapshot()
    if error := next(key_errors(keys), ""):
        raise InvalidRequestError(error)
    load_secrets(store, state)
    if not is_isolated(state):
        await fence.check_servers()
    state = core.snapshot()
    now_ns = core.clock.now_ns()
    previous = load_secrets(store, state)
    policy = policy_of(state)
    if not keys.includes(previous.keys):
        raise ConflictError(
            "the request lacks some of the cluster's backup keys, which may have just been rotated; try again"
        )
    if keys.current in previous.keys.earlier:
        raise ConflictError("the cluster has already replaced those backup keys")
    is_new = keys.current != previous.keys.current
    policy = replace(policy, start_time=now_ns if is_new else policy.start_time, run_time=now_ns)
    command = settings_write(store, state, policy, previous, replace(previous, keys=keys))
    if is_new:
        command = replace(command, deleted=[*command.deleted, BACKUPS_FENCED])
    applied = await core.propose(command, request_id=request.options.request_id)
    # In the other order, a failure in between would fence the cluster off from its own backups.
    if not is_rehearsal(state):
        await fence.retire_keys(keys.earlier)
    return Answer(index=applied.index)
