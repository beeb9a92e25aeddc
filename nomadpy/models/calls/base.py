"""Base classes and shared types for RPC requests and replies."""

from nomadpy.models.envelope import QueryOptions, Shown, WriteOptions


class Call(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """Base of all requests and replies."""


class Read(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Reads one object by `id`, or a list. `flags` holds method-specific query parameters."""

    id: str = ""
    options: QueryOptions = QueryOptions()
    flags: dict[str, str] = {}


class Write(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A write that needs only an `id` and the query parameters in `flags`."""

    id: str = ""
    options: WriteOptions = WriteOptions()
    flags: dict[str, str] = {}


class IndexReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    index: int = 0


class Empty(Call, frozen=True, kw_only=True, omit_defaults=True):
    """An empty request or reply."""


class IndexRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Raft.ReadIndex: a server asks the leader for a linearizable index."""
