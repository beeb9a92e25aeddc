"""Expire a database's backups from before a key rotation, because pgBackRest only expires those in its current repository."""

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from nomadpy.backups import layout
from nomadpy.backups.access import in_thread
from nomadpy.backups.retention import DAY
from nomadpy.models.cluster.backups import BackupItem, EncryptionKeys, Storage
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.event_loop.clock_jumps import has_expired
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.backups.secrets import load_secrets
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.kernel.core import Core
from nomadpy.server.storage.backup_policy import policy_of

log = logs.get(__name__)

_TIMEOUT_S = 3600.0
_FULL_BACKUP = re.compile(r"/(\d{8}-\d{6})F/backup\.manifest$")


async def expire(
    core: Core, keyring: Keyring, item: BackupItem, settings: Mapping[str, str]
) -> None:
    """Delete them once the current repository covers the whole retention period. Raises NomadError.

    settings: the variable of a database whose last test restore passed. Its users can write anything there.
    """
    state = core.snapshot()
    secrets = load_secrets(SettingsStore(core, keyring), state)
    storage = secrets.storage
    keys = secrets.keys
    namespace = state.namespace(item.namespace)
    if not keys.earlier or namespace is None:
        return
    url = secrets.database_url(namespace)
    stanza = item.id
    days = settings.get("retention_days", "")
    if settings["backup"] != url or not re.fullmatch(r"[1-9][0-9]{0,5}", days):
        return
    name = url.rpartition("/")[2]
    directory = _directory(storage, keys, name, "backup", stanza)
    listed = await in_thread(lambda: layout.open_bucket(storage).keys(directory), url, _TIMEOUT_S)
    if not (oldest_ns := oldest_full_backup_ns(listed)):
        return
    start_ns = max(oldest_ns, policy_of(state).start_time)
    if has_expired(core.clock, start_ns, start_ns + int(days) * DAY):
        await in_thread(lambda: _delete(storage, keys.earlier, name, stanza), url, _TIMEOUT_S)


def oldest_full_backup_ns(object_keys: Iterable[str]) -> int:
    """Return the time in the oldest finished full backup's label, or 0 if there is none."""
    labels = [match[1] for match in map(_FULL_BACKUP.search, object_keys) if match]
    if not labels:
        return 0
    started = datetime.strptime(min(labels), "%Y%m%d-%H%M%S").replace(tzinfo=UTC)
    return int(started.timestamp()) * SECOND


def _directory(storage: Storage, keys: EncryptionKeys, *parts: str) -> str:
    return layout.directory(storage, layout.for_keys(layout.POSTGRES, keys.id), *parts)


def _delete(storage: Storage, earlier: list[EncryptionKeys], name: str, stanza: str) -> None:
    bucket = layout.open_bucket(storage)
    for keys in earlier:
        for part in ("backup", "archive"):
            directory = _directory(storage, keys, name, part, stanza)
            if expired := bucket.keys(directory):
                log.info("deleting database backups with earlier keys", path=bucket.url(directory))
                bucket.delete(expired)
