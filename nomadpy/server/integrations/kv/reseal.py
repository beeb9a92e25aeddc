"""Re-encrypt KV entries after a root key rotation."""

from nomadpy.feature_state.kv.commands import KVReseal
from nomadpy.feature_state.kv.schema import KV, KVKey
from nomadpy.fsm.commands import Resealed
from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import CorruptionError
from nomadpy.server.access.keyring.key_rotation import BATCH, BATCH_BYTES
from nomadpy.server.integrations.kv.values import Values
from nomadpy.server.kernel.core import Core

log = logs.get(__name__)


async def reseal_entries(core: Core, keyring: Keyring, old: list[RootKey]) -> int:
    """Re-encrypt the entries that use these keys with the active one, in batches, and return their number."""
    count = 0
    damaged: set[KVKey] = set()
    while entries := _batch(core, keyring, old, damaged):
        await core.propose(KVReseal(entries=entries))
        count += len(entries)
    return count


def _batch(core: Core, keyring: Keyring, old: list[RootKey], damaged: set[KVKey]) -> list[Resealed]:
    snapshot = core.snapshot()
    values = Values(keyring, snapshot)
    batch: list[Resealed] = []
    size = 0
    for key in old:
        for entry in snapshot.tables[KV.name].unordered("root_key", key.key_id):
            if len(batch) == BATCH or size > BATCH_BYTES:
                return batch
            name = (entry.namespace, entry.key)
            if name in damaged:
                continue
            try:
                value = values.plaintext(entry)
            except CorruptionError as error:
                log.error("failed to re-encrypt KV entry", key=entry.key, error=error.message)
                damaged.add(name)
                continue
            sealed = values.seal(*name, value, core.entropy)
            assert sealed is not None
            batch.append(Resealed(*name, entry.sealed.nonce, sealed))
            size += len(sealed.data)
    return batch
