"""Commands for variables and the keys that encrypt them."""

import msgspec

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.access.variable import Sealed


class RootKeyUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=22):
    """Store a root key. An active key marks the others inactive, or rekeying with `full`."""

    key: RootKey
    full: bool = False


class RootKeyDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=23):
    """Delete an inactive root key. Without `force`, no variable may still use it."""

    key_id: str
    force: bool = False


class VariableSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=30):
    """Store a variable. `cas` is the required ModifyIndex, or 0 if it must not exist, and `lock_id` identifies the lock holder.

    Value: models.variable.Written, as a map.
    """

    namespace: str
    path: str
    sealed: Sealed
    cas: int | None = None
    lock_id: str = ""


class VariableDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=31):
    """Delete a variable, if it exists. `cas` and the value are as for VariableSet."""

    namespace: str
    path: str
    cas: int | None = None


class VariableLock(Command, frozen=True, kw_only=True, omit_defaults=True, tag=32):
    """Acquire a variable's lock, creating the variable if necessary.

    `lock_id` is the new lock's ID, and `held_id` lets the holder keep its existing one. `ttl` and `delay` are in nanoseconds.
    With `keep`, an existing variable keeps its items. Value: as for VariableSet.
    """

    namespace: str
    path: str
    sealed: Sealed
    lock_id: str
    ttl: int
    delay: int
    keep: bool = False
    held_id: str = ""


class VariableUnlock(Command, frozen=True, kw_only=True, omit_defaults=True, tag=33):
    """Release a lock. `reason` is released, expired (which starts the lock delay) or delayed (which ends it).

    Value: as for VariableSet.
    """

    namespace: str
    path: str
    lock_id: str
    reason: str


class Resealed(msgspec.Struct, frozen=True, array_like=True):
    """A re-encrypted variable. `was` is the old nonce; a mismatch means that the variable has been written since."""

    namespace: str
    path: str
    was: bytes
    sealed: Sealed


class VariableReseal(Command, frozen=True, kw_only=True, omit_defaults=True, tag=34):
    """Replace the ciphertext of variables without changing their indexes or times.

    Rekeying root keys that are no longer used become inactive.
    """

    variables: list[Resealed] = []
