"""Encrypt and decrypt the secrets and mount flags of CSI volumes with the cluster's root keys."""

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.csi import CSIVolumeSet
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.csi.volume import Credentials, StoredVolume
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime import logs
from nomadpy.runtime.errors import CorruptionError, NoLeaderError
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.table import select
from nomadpy.state.schema import CSI_VOLUMES

log = logs.get(__name__)


class VolumeSecrets:
    """The ciphertext is bound to its volume, so it cannot be moved to another volume or to the KV store."""

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._keyring = keyring

    def read(self, volume: StoredVolume) -> Credentials:
        """Decrypt a volume's credentials. Raises CorruptionError or ConfigError."""
        if volume.sealed is None:
            return Credentials()
        root = self._core.snapshot().root_key(volume.sealed.key_id)
        if root is None:
            raise CorruptionError(
                f'the root key of volume "{volume.id}" was removed: register it again with its secrets'
            )
        data = self._keyring.decrypt_value(self._keyring.open(root), *_scope(volume), volume.sealed)
        return msgspec.json.decode(data, type=Credentials)

    def seal(self, volume: StoredVolume, credentials: Credentials) -> StoredVolume:
        """Return the volume with these credentials, encrypted with the active root key."""
        if credentials == Credentials():
            return replace(volume, sealed=None)
        root = self._core.snapshot().active_root_key()
        if root is None:
            raise NoLeaderError("the cluster has no root key yet; try again")
        data, opened = msgspec.json.encode(credentials), self._keyring.open(root)
        sealed = self._keyring.encrypt_value(opened, *_scope(volume), data, self._core.entropy)
        return replace(volume, sealed=sealed)

    async def reseal_all(self, old: list[RootKey]) -> int:
        """Like `reseal`, for several keys."""
        return sum([await self.reseal(key.key_id) for key in old])

    async def reseal(self, key_id: str) -> int:
        """Re-encrypt every volume that uses this root key with the active one, and return their number."""
        count = 0
        for volume in select(self._core.snapshot().rows(CSI_VOLUMES), "root_key", key_id):
            try:
                resealed = self.seal(volume, self.read(volume))
            except CorruptionError as error:
                log.error("failed to re-encrypt volume", volume=volume.id, error=error.message)
                continue
            await self._core.propose(CSIVolumeSet(volume=resealed, cas=volume.modify_index))
            count += 1
        return count


def _scope(volume: StoredVolume) -> tuple[str, str]:
    """No namespace has a slash in its name."""
    return f"csi/{volume.namespace}", volume.id
