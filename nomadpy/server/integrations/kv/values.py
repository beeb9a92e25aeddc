"""Encrypt KV values for the log, and decrypt them for responses."""

from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import Sealed
from nomadpy.models.consul.kv import KVPair, StoredEntry
from nomadpy.pki.keyring import TAG_BYTES, Keyring
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import CorruptionError, NomadError, UnsupportedError
from nomadpy.state.engine.snapshot import Snapshot

NO_KEY = "the cluster has no root key yet; try again"


class Values:
    """Encrypts and decrypts with the root keys of one snapshot."""

    def __init__(self, keyring: Keyring, snapshot: Snapshot) -> None:
        self._keyring = keyring
        self._snapshot = snapshot
        self._opened: dict[str, RootKey] = {}

    def seal(self, namespace: str, key: str, value: bytes, entropy: Entropy) -> Sealed | None:
        """Encrypt a value with the active root key. An empty value has no ciphertext."""
        if not value:
            return None
        active = self._snapshot.active_root_key()
        if active is None or not (opened := self._open(active.key_id, key)).data_key:
            raise UnsupportedError(NO_KEY, status=500)
        return self._keyring.encrypt_value(opened, namespace, key, value, entropy)

    def plaintext(self, entry: StoredEntry) -> bytes:
        """Decrypt an entry's value. Raises CorruptionError or ConfigError."""
        if entry.sealed is None:
            return b""
        root_key = self._open(entry.sealed.key_id, entry.key)
        return self._keyring.decrypt_value(root_key, entry.namespace, entry.key, entry.sealed)

    def has_value(self, entry: StoredEntry, value: bytes) -> bool:
        """Return whether an entry has this value. One that cannot be decrypted can still be replaced."""
        if entry.sealed is not None and len(entry.sealed.data) != len(value) + TAG_BYTES:
            return False
        try:
            return self.plaintext(entry) == value
        except NomadError:
            return False

    def pair(self, entry: StoredEntry) -> KVPair:
        """Return an entry in Consul's format."""
        return KVPair(
            lock_index=entry.lock_index,
            key=entry.key,
            flags=entry.flags,
            value=self.plaintext(entry) or None,
            session=entry.session,
            create_index=entry.create_index,
            modify_index=entry.modify_index,
        )

    def _open(self, key_id: str, key: str) -> RootKey:
        opened = self._opened.get(key_id)
        if opened is None:
            root_key = self._snapshot.root_key(key_id)
            if root_key is None:
                raise CorruptionError(
                    f'cannot decrypt key "{key}": its root key {key_id} was forcibly removed; '
                    "overwrite or delete it"
                )
            opened = self._opened[key_id] = self._keyring.open(root_key)
        return opened
