"""Encrypt and decrypt the private keys of ingress certificates with the cluster's root keys."""

import msgspec

from nomadpy.models.network.certificates import StoredCertificate
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.web import KeyPair
from nomadpy.runtime.errors import CorruptionError, NoLeaderError
from nomadpy.server.kernel.core import Core


class PrivateKeys:
    """A key is bound to its row, so it cannot be moved to another certificate or to the KV store."""

    def __init__(self, core: Core, keyring: Keyring) -> None:
        self._core = core
        self._keyring = keyring

    def read(self, row: StoredCertificate) -> bytes:
        """Return the row's key as PEM. Raises CorruptionError or ConfigError."""
        root = self._core.snapshot().root_key(row.sealed.key_id) if row.sealed else None
        if root is None or row.sealed is None:
            raise CorruptionError(f'the root key of certificate "{row.name}" was removed')
        return self._keyring.decrypt_value(self._keyring.open(root), *_scope(row), row.sealed)

    def with_key(self, row: StoredCertificate, key_pem: bytes) -> StoredCertificate:
        """Return the row with a key, encrypted with the active root key."""
        root = self._core.snapshot().active_root_key()
        if root is None:
            raise NoLeaderError("the cluster has no root key yet; try again")
        opened, entropy = self._keyring.open(root), self._core.entropy
        sealed = self._keyring.encrypt_value(opened, *_scope(row), key_pem, entropy)
        return msgspec.structs.replace(row, sealed=sealed)

    def with_pair(
        self, row: StoredCertificate, pair: KeyPair, issuer: str = ""
    ) -> StoredCertificate:
        """Return the row with a new certificate, and without its earlier failures."""
        return msgspec.structs.replace(
            self.with_key(row, pair.key_pem),
            chain_pem=pair.chain_pem,
            dns_names=pair.dns_names,
            not_before_ns=pair.not_before_ns,
            not_after_ns=pair.not_after_ns,
            issuer=issuer,
            error="",
            attempts=0,
        )


def _scope(row: StoredCertificate) -> tuple[str, str]:
    """No namespace has a slash in its name."""
    return f"certificates/{row.namespace}", f"{row.kind}/{row.name}"
