"""Commands for the KV store and sessions."""

from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.commands.variables import Resealed
from nomadpy.models.consul.kv import SealedOperation
from nomadpy.models.consul.sessions import Session


class KVApply(Command, frozen=True, kw_only=True, omit_defaults=True, tag=90):
    """Apply KV operations atomically.

    A `transaction` reports the errors of all operations, and its value is the entries that they
    return, encoded with MessagePack. Otherwise, the first error is the result.
    """

    namespace: str
    operations: list[SealedOperation]
    transaction: bool = False


class KVReseal(Command, frozen=True, kw_only=True, omit_defaults=True, tag=91):
    """Replace the ciphertext of KV entries without changing their indexes."""

    entries: list[Resealed]


class SessionCreate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=92):
    """Store a new session. Value: its ID."""

    session: Session


class SessionInvalidate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=93):
    """End the sessions with these namespaces and IDs, and release or delete the keys that they hold."""

    sessions: list[tuple[str, str]]


class LockDelayEnd(Command, frozen=True, kw_only=True, omit_defaults=True, tag=94):
    """End lock delays, each identified by its namespace, key and the index at which it began."""

    delays: list[tuple[str, str, int]]
