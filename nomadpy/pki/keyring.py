"""The keyring: root keys are wrapped by a key-encryption key, and variables and KV values are
encrypted with a root key's data key.

Everything uses AES-256-GCM. A root key's secrets are encrypted before they are proposed, so the
log, state and snapshots hold only ciphertext. The `aead` provider stores its key-encryption key
next to them in the state, like Nomad's default, which protects only against accidental
exposure. The `file` provider stores it in a file on every server, and it never enters the log. The `transit`
provider derives it from Vault when a server starts, and stores it nowhere.

A variable's nonce comes from the proposer's entropy and is part of the command. The namespace,
path and root key ID are authenticated, so ciphertext moved to another path fails to decrypt.
"""

import base64
import hashlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from nomadpy.hcl.text_files import read_text
from nomadpy.models.access.root_key import RootKey, WrappedSecrets
from nomadpy.models.access.variable import Items, Sealed
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError, CorruptionError

AEAD = "aead"
FILE = "file"
TRANSIT = "transit"
KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
CACHED_KEYS = 64
_VARIABLE = b"nomadpy variable 1"
_KV_VALUE = b"nomadpy kv value 1"
_ROOT_KEY = b"nomadpy root key 1"
_KEK_ID = b"nomadpy key-encryption key"


class _Secrets(msgspec.Struct, frozen=True, array_like=True):
    """The secret parts of a root key."""

    data_key: bytes
    signing_key_pem: bytes
    ca_key_pem: bytes


class Keyring:
    """Wraps and unwraps root keys, and encrypts and decrypts variables. Unwrapped keys are cached."""

    def __init__(
        self,
        file_key: bytes | None = None,
        *,
        wrap_with_file: bool = True,
        transit_keys: Sequence[bytes] = (),
        wrap_with_transit: bool = False,
    ) -> None:
        """file_key: the `file` provider's 32-byte key, or None.

        wrap_with_file: wrap new keys with it. If False, it only unwraps existing keys, for a migration back to `aead`.
        transit_keys: the `transit` provider's keys. wrap_with_transit: wrap new keys with the first of them.
        """
        if file_key is not None and len(file_key) != KEY_BYTES:
            raise ConfigError(
                f"a key-encryption key must be {KEY_BYTES} bytes, not {len(file_key)}"
            )
        self._file_key = file_key
        self._transit_keys = {kek_id(key): key for key in transit_keys}
        self.provider, self._wrapping_key = AEAD, b""
        if wrap_with_transit:
            self.provider, self._wrapping_key = TRANSIT, transit_keys[0]
        elif file_key is not None and wrap_with_file:
            self.provider, self._wrapping_key = FILE, file_key
        self._opened: dict[tuple[str, bytes], RootKey] = {}
        self._ciphers: dict[bytes, AESGCM] = {}

    def __repr__(self) -> str:
        return f"Keyring(provider={self.provider!r})"

    def external_keys(self) -> tuple[bytes, list[bytes]]:
        """Return the `file` provider's key, or b"", and the `transit` provider's keys."""
        return self._file_key or b"", list(self._transit_keys.values())

    # -- root keys --------------------------------------------------------------------------------

    def is_current(self, key: RootKey) -> bool:
        """Whether the key is wrapped the same way as new keys."""
        if key.wrapped is None or key.wrapped.provider != self.provider:
            return False
        return not self._wrapping_key or key.wrapped.kek_id in ("", kek_id(self._wrapping_key))

    def wrap(self, key: RootKey, entropy: Entropy) -> RootKey:
        """Wrap a key for storage, generating a data key if it has none."""
        kek = self._wrapping_key or entropy.token_bytes(KEY_BYTES)
        secrets = _Secrets(
            key.data_key or entropy.token_bytes(KEY_BYTES), key.signing_key_pem, key.ca_key_pem
        )
        nonce = entropy.token_bytes(NONCE_BYTES)
        data = AESGCM(kek).encrypt(
            nonce, msgspec.msgpack.encode(secrets), _associated_data(_ROOT_KEY, key.key_id)
        )
        wrapped = WrappedSecrets(
            provider=self.provider,
            kek_id=kek_id(kek) if self._wrapping_key else "",
            kek=b"" if self._wrapping_key else kek,
            nonce=nonce,
            data=data,
        )
        return msgspec.structs.replace(
            key, data_key=b"", signing_key_pem=b"", ca_key_pem=b"", wrapped=wrapped
        )

    def open(self, key: RootKey) -> RootKey:
        """Return the key with its secrets unwrapped. A key that is not wrapped is returned as is.

        Raises ConfigError if this server lacks the key-encryption key, or CorruptionError if
        decryption fails.
        """
        wrapped = key.wrapped
        if wrapped is None:
            return key
        known = self._opened.get((key.key_id, wrapped.nonce))
        if known is None:
            known = self._open(key, wrapped)
            while len(self._opened) >= CACHED_KEYS:
                del self._opened[next(iter(self._opened))]
            self._opened[(key.key_id, wrapped.nonce)] = known
        # Keep the state and indexes of the given row.
        return msgspec.structs.replace(
            key,
            data_key=known.data_key,
            signing_key_pem=known.signing_key_pem,
            ca_key_pem=known.ca_key_pem,
            wrapped=None,
        )

    def _open(self, key: RootKey, wrapped: WrappedSecrets) -> RootKey:
        kek = wrapped.kek or self._kek(key, wrapped)
        try:
            data = AESGCM(kek).decrypt(
                wrapped.nonce, wrapped.data, _associated_data(_ROOT_KEY, key.key_id)
            )
            secrets = msgspec.msgpack.decode(data, type=_Secrets)
        except (InvalidTag, ValueError, msgspec.DecodeError) as cause:
            raise CorruptionError(
                f"cannot decrypt root key {key.key_id}: it has been modified"
            ) from cause
        return msgspec.structs.replace(
            key,
            data_key=secrets.data_key,
            signing_key_pem=secrets.signing_key_pem,
            ca_key_pem=secrets.ca_key_pem,
            wrapped=None,
        )

    def _kek(self, key: RootKey, wrapped: WrappedSecrets) -> bytes:
        if wrapped.provider == TRANSIT:
            if wrapped.kek_id in self._transit_keys:
                return self._transit_keys[wrapped.kek_id]
            raise ConfigError(
                f"root key {key.key_id} is wrapped by a Vault transit key that this server does not have; every server "
                'needs the same keyring "transit" block, and a restart after the transit key is rotated'
            )
        if wrapped.provider != FILE:
            raise ConfigError(
                f"root key {key.key_id} is wrapped by key provider {wrapped.provider!r}, which is "
                "not available on this server"
            )
        if self._file_key is None:
            raise ConfigError(
                f"root key {key.key_id} is wrapped by a key file, but this server has no keyring "
                '"file" block; every server needs the same file'
            )
        if kek_id(self._file_key) != wrapped.kek_id:
            raise ConfigError(
                f"root key {key.key_id} is wrapped by key {wrapped.kek_id}, but this server's "
                f"file contains key {kek_id(self._file_key)}; every server needs the same file"
            )
        return self._file_key

    # -- variables --------------------------------------------------------------------------------

    def encrypt(
        self, key: RootKey, namespace: str, path: str, items: Items, entropy: Entropy
    ) -> Sealed:
        """Encrypt the items of a variable with the data key of an opened root key."""
        nonce = entropy.token_bytes(NONCE_BYTES)
        data = self._cipher(key).encrypt(
            nonce,
            msgspec.msgpack.encode(items),
            _associated_data(_VARIABLE, key.key_id, namespace, path),
        )
        return Sealed(key.key_id, nonce, data)

    def decrypt(self, key: RootKey, namespace: str, path: str, sealed: Sealed) -> Items:
        """Decrypt a variable's items. Raises CorruptionError if it was tampered with."""
        if key.key_id != sealed.key_id:
            raise CorruptionError(f"the variable at {path} was not encrypted with key {key.key_id}")
        try:
            data = self._cipher(key).decrypt(
                sealed.nonce, sealed.data, _associated_data(_VARIABLE, key.key_id, namespace, path)
            )
            items: Items = msgspec.msgpack.decode(data, type=Items)
        except (InvalidTag, ValueError, msgspec.DecodeError) as cause:
            raise CorruptionError(
                f"cannot decrypt the variable at {path}: it was modified or moved from another path"
            ) from cause
        return items

    def encrypt_value(
        self, key: RootKey, namespace: str, name: str, value: bytes, entropy: Entropy
    ) -> Sealed:
        """Encrypt the value of the KV entry `name` with the data key of an opened root key."""
        nonce = entropy.token_bytes(NONCE_BYTES)
        bound = _associated_data(_KV_VALUE, key.key_id, namespace, name)
        return Sealed(key.key_id, nonce, self._cipher(key).encrypt(nonce, value, bound))

    def decrypt_value(self, key: RootKey, namespace: str, name: str, sealed: Sealed) -> bytes:
        """Decrypt the value of a KV entry. Raises CorruptionError."""
        bound = _associated_data(_KV_VALUE, key.key_id, namespace, name)
        try:
            return self._cipher(key).decrypt(sealed.nonce, sealed.data, bound)
        except (InvalidTag, ValueError) as cause:
            raise CorruptionError(
                f'cannot decrypt key "{name}": it was modified or moved from another key'
            ) from cause

    def _cipher(self, key: RootKey) -> AESGCM:
        cipher = self._ciphers.get(key.data_key)
        if cipher is None:
            if len(key.data_key) != KEY_BYTES:
                raise CorruptionError(f"root key {key.key_id} has no data key")
            while len(self._ciphers) >= CACHED_KEYS:
                del self._ciphers[next(iter(self._ciphers))]
            cipher = self._ciphers[key.data_key] = AESGCM(key.data_key)
        return cipher


def kek_id(kek: bytes) -> str:
    """Return 16 hexadecimal digits that identify a key-encryption key without revealing it."""
    return hashlib.blake2b(_KEK_ID, key=kek, digest_size=8).hexdigest()


def load_key_file(path: Path) -> bytes:
    """Read a key-encryption key: 32 bytes in base64, in a file that only its owner can read.

    Raises ConfigError with the problem and instructions for creating the file.
    """
    hint = (
        f"create one with (umask 077; openssl rand -base64 32 > {path}) and copy it to every server"
    )
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            text = file.read(4096)
    except FileNotFoundError as cause:
        raise ConfigError(
            f"the key-encryption key {path} does not exist; if the cluster already has one, copy "
            f"it here; otherwise {hint}"
        ) from cause
    except OSError as cause:
        raise ConfigError(f"cannot read the key-encryption key {path}: {cause.strerror}") from cause
    if mode & 0o077:
        raise ConfigError(
            f"the key-encryption key {path} is accessible to other users (mode {mode:04o}); run "
            f"chmod 0600 {path}"
        )
    try:
        key = base64.b64decode(read_text(text).strip(), validate=True)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise ConfigError(f"{path} must contain {KEY_BYTES} base64-encoded bytes; {hint}")
    return key


def _associated_data(*parts: str | bytes) -> bytes:
    """Encode a ciphertext's associated data, so that ("a", "bc") and ("ab", "c") differ."""
    return msgspec.msgpack.encode(parts)
