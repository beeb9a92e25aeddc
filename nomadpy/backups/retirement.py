"""Mark servers and keys that must no longer write backups. Functions that take a storage block, and raise StorageError.

Servers that a quorum recovery or a restore left behind, and a cluster that was restored with replaced keys, cannot learn of that from
their own state. The bucket is the only thing that they share with the cluster that replaced them.
"""

import hashlib
import io
from collections.abc import Iterable

from nomadpy.backups import layout
from nomadpy.models.cluster.backups import EncryptionKeys, Storage


def server_marker(server_id: str) -> str:
    """Return the marker's name for a server."""
    return f"server-{server_id}"


def keys_marker(keys: EncryptionKeys) -> str:
    """Return the marker's name for the current generation of these keys."""
    return f"keys-{hashlib.sha256(keys.state_key.encode()).hexdigest()[:16]}"


def markers(storage: Storage) -> set[str]:
    """Return the names of all markers."""
    directory = layout.directory(storage, layout.RETIRED)
    return {key.removeprefix(directory) for key in layout.open_bucket(storage).keys(directory)}


def mark(storage: Storage, names: Iterable[str]) -> None:
    """Store the markers that do not exist yet."""
    bucket = layout.open_bucket(storage)
    directory = layout.directory(storage, layout.RETIRED)
    for name in sorted(set(names) - markers(storage)):
        bucket.upload(directory + name, io.BytesIO(name.encode()))
