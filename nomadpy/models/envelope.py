"""Options that every RPC request carries, and the common reply of reads and writes."""

import msgspec

DEFAULT_NAMESPACE = "default"
ALL_NAMESPACES = "*"


_HIDDEN = frozenset({"introduction", "jwt", "payload", "secret_id", "secrets", "token"})


class Shown(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The base class of requests that carry the caller's credentials."""

    def __repr__(self) -> str:
        """Omit tokens and secrets from logs."""
        fields = (name for name in self.__struct_fields__ if name not in _HIDDEN)
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in fields)
        return f"{type(self).__name__}({values})"


class QueryOptions(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Options for a read.

    The read blocks until its index exceeds `min_index`, for up to `wait_ns` (0 uses the default). `allow_stale` lets any server
    answer from its own state. The remaining options apply to lists.
    """

    region: str = ""
    namespace: str = DEFAULT_NAMESPACE
    token: str = ""
    min_index: int = 0
    wait_ns: int = 0
    allow_stale: bool = False
    prefix: str = ""
    filter: str = ""
    per_page: int = 0
    next_token: str = ""
    reverse: bool = False


class WriteOptions(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Options for a write. `request_id` makes retries idempotent.

    `cas` is the modify index that the object must have, or 0 if it must not exist. Only routes that support it set it.
    """

    region: str = ""
    namespace: str = DEFAULT_NAMESPACE
    token: str = ""
    request_id: str = ""
    cas: int | None = None


class Answer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A reply whose JSON body is already encoded.

    An `index` of 0 sets no header. A `last_contact_ms` of -1 omits the read headers, as for writes. `next_token` identifies a
    list's next page.
    """

    body: bytes = b""
    index: int = 0
    last_contact_ms: int = -1
    known_leader: bool = True
    next_token: str = ""


def longest_wait_s(wait_s: float) -> float:
    """Return how long a blocking query can take. Servers, like Consul, add up to a sixteenth as jitter."""
    return wait_s * 17 / 16
