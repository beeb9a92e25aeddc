"""Requests and replies for the KV store and sessions."""

from nomadpy.models.calls.base import Call
from nomadpy.models.consul.kv import KVOperation
from nomadpy.models.consul.sessions import DEFAULT_LOCK_DELAY_NS, NODE_CHECK
from nomadpy.models.envelope import WriteOptions


class KVWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """One write to the KV store."""

    operation: KVOperation
    options: WriteOptions = WriteOptions()


class KVTransaction(Call, frozen=True, kw_only=True, omit_defaults=True):
    """KV operations that succeed or fail together."""

    operations: list[KVOperation] = []
    options: WriteOptions = WriteOptions()


class KVTransactionReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Consul's JSON with `Results` and `Errors`. If `failed`, nothing was written."""

    body: bytes = b""
    index: int = 0
    failed: bool = False

    def __repr__(self) -> str:
        return f"KVTransactionReply(index={self.index}, failed={self.failed})"


class SessionCreate(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A new session on the node named `node`."""

    name: str = ""
    node: str = ""
    lock_delay_ns: int = DEFAULT_LOCK_DELAY_NS
    behavior: str = ""
    ttl: str = ""
    checks: tuple[str, ...] = ()
    node_checks: tuple[str, ...] = (NODE_CHECK,)
    service_checks: tuple[str, ...] = ()
    options: WriteOptions = WriteOptions()
