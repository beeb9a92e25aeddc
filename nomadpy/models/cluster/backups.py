"""The cluster's backup policy: where backups go, when they run, and how they have fared. Times are Unix nanoseconds."""

from __future__ import annotations

from typing import Any

from nomadpy.models.base import Wire, always


class Storage(Wire, frozen=True, kw_only=True):
    """An s3://BUCKET/PREFIX URL, and how to reach it. An empty `endpoint` means AWS."""

    url: str
    endpoint: str = ""
    region: str = ""
    access_key_id: str = ""
    secret_access_key: str = ""
    ca_pem: str = ""

    def __repr__(self) -> str:
        """Omit the credentials."""
        return f"Storage({self.url!r})"


class EncryptionKeys(Wire, frozen=True, kw_only=True):
    """state_key: an age identity. password: restic's. Neither depends on the root key or the CA, which are rotated."""

    state_key: str
    password: str

    def __repr__(self) -> str:
        """Omit the keys."""
        return "EncryptionKeys(...)"


class RecoveryFile(Wire, frozen=True, kw_only=True):
    """Finds and decrypts a cluster's backups. The state snapshot holds the CA, the keyring and all other credentials.

    keyring_key: the contents of the `keyring "file"` key, if the user supplied it. inherited_settings: what a joining
    host gets, which snapshots omit. also_needed: one sentence for each secret that exists only on the hosts.
    """

    version: int = 1
    cluster_id: str
    region: str = "global"
    storage: Storage
    keys: EncryptionKeys
    keyring_key: str = ""
    inherited_settings: dict[str, Any] = always(dict)
    also_needed: list[str] = always(list)

    def __repr__(self) -> str:
        """Omit the keys."""
        return f"RecoveryFile({self.cluster_id!r})"
