"""Consul sessions, which own KV locks and end when their TTL, node or health checks fail."""

from typing import Literal

import msgspec

NODE_CHECK = "serfHealth"
"""Consul's name for a node's liveness check. Here it fails when the node misses its heartbeats."""

MIN_TTL_NS = 10 * 1_000_000_000
MAX_TTL_NS = 24 * 3600 * 1_000_000_000
DEFAULT_LOCK_DELAY_NS = 15 * 1_000_000_000
MAX_LOCK_DELAY_NS = 60 * 1_000_000_000
MAX_NAMESPACE_SESSIONS = 10_000
MAX_CHECKS = 16
MAX_NAME_LENGTH = 512

Behavior = Literal["release", "delete"]


class Session(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A session in the state.

    `node` is a node's name. `node_id` is a client's ID, or with `on_server` a server's Raft ID.
    It is empty for a node that was registered through the catalog API.
    `ttl` is the duration as the caller wrote it, and `ttl_ns` is 0 if the session has none.
    `behavior` is what happens to the keys that the session holds when it ends.
    """

    id: str
    namespace: str
    name: str = ""
    node: str = ""
    node_id: str = ""
    on_server: bool = False
    lock_delay_ns: int = 0
    behavior: Behavior = "release"
    ttl: str = ""
    ttl_ns: int = 0
    checks: tuple[str, ...] = ()
    node_checks: tuple[str, ...] = ()
    service_checks: tuple[str, ...] = ()
    create_index: int = 0

    @property
    def all_checks(self) -> tuple[str, ...]:
        """The IDs of its checks. Consul has three fields for them, which have the same effect."""
        return (*self.checks, *self.node_checks, *self.service_checks)

    @property
    def depends_on_catalog(self) -> bool:
        """Whether its node or any of its checks is registered in the catalog."""
        return not self.node_id or any(check != NODE_CHECK for check in self.all_checks)


class LockDelay(msgspec.Struct, frozen=True, array_like=True):
    """A key that cannot be locked yet, because its holder's session ended at `index`."""

    namespace: str
    key: str
    delay_ns: int
    index: int
