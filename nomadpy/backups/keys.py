"""Create and validate generations of the backup policy's encryption keys."""

import re
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from nomadpy.backups.encryption import BackupKeys, new_key
from nomadpy.config.integrations import cluster_settings as settings
from nomadpy.models.cluster.backups import EncryptionKeys
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError

MAX_ROTATIONS = 100


def first_keys(entropy: Entropy) -> EncryptionKeys:
    """Return the keys for a cluster that has none."""
    return EncryptionKeys(state_key=new_key(), password=entropy.token_bytes(32).hex())


def next_keys(known: list[EncryptionKeys], entropy: Entropy) -> EncryptionKeys:
    """Return new keys that keep every generation in `known`, which is newest first."""
    earlier = {keys.id: keys for chain in known for keys in chain.generations}
    return replace(
        first_keys(entropy), id=entropy.token_bytes(4).hex(), earlier=list(earlier.values())
    )


def key_errors(keys: EncryptionKeys) -> Iterator[str]:
    """Yield an error for each problem. Errors never quote a key."""
    generations = keys.generations
    if len(keys.earlier) > MAX_ROTATIONS:
        yield f"a cluster's backup keys can be rotated up to {MAX_ROTATIONS} times"
        return
    for generation in generations:
        yield from settings.value_errors({settings.PASSWORD: generation.password})
        if generation.earlier or not re.fullmatch(r"([0-9a-f]{8})?", generation.id):
            yield "earlier keys must be one list, and each ID must be 8 hexadecimal digits"
        try:
            BackupKeys(Path("in the request"), generation.state_key)
        except ConfigError as error:
            yield error.message
    for field in ("id", "state_key", "password"):
        if len({getattr(generation, field) for generation in generations}) < len(generations):
            yield "each generation of keys needs its own ID, state key and password"


def state_keys(keys: EncryptionKeys, name: str) -> BackupKeys:
    """Return the age identities of all generations. Raises ConfigError."""
    return BackupKeys(Path(name), "\n".join(each.state_key for each in keys.generations))
