"""Read a variable on the servers' own behalf."""

from __future__ import annotations

from collections.abc import Mapping

from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import NotFoundError
from nomadpy.state.reads import Reads


def stored_items(reads: Reads, keyring: Keyring, namespace: str, path: str) -> Mapping[str, str]:
    """Return no items if the variable does not exist. Raises NomadError if it cannot be decrypted."""
    variable = reads.variable(namespace, path)
    if variable is None:
        return {}
    root = reads.root_key(variable.sealed.key_id)
    if root is None:
        raise NotFoundError(f'the key of variable "{path}" is missing')
    return keyring.decrypt(keyring.open(root), namespace, path, variable.sealed)
