"""Read a variable on the servers' own behalf."""

import functools
from collections.abc import Callable, Mapping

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


def variable_reader(reads: Reads, keyring: Keyring) -> Callable[[str, str], Mapping[str, str]]:
    """Return `stored_items` as a cached function of a namespace and a path."""
    return functools.cache(functools.partial(stored_items, reads, keyring))
