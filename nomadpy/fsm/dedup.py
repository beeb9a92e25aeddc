"""Deduplicate requests by remembering their results.

Results are kept for MAX_AGE_NS of log time, which is far above every timeout, so all servers expire them identically. A request
takes about 500 bytes, and MAX_REQUESTS caps the table at 64 MB. Above a sustained 145 writes per second, the oldest results
are dropped early. Writes that servers start themselves have no ID and are not recorded.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from nomadpy.fsm.commands import Applied
from nomadpy.runtime.errors import NomadError

EARLY_FORMAT_MAX_REQUESTS = 16_384
"""The limit for logs older than MAX_REQUESTS_FORMAT. It covers less than a minute of writes on a busy cluster."""
MAX_REQUESTS = 131_072
MAX_REQUESTS_FORMAT = 4
MAX_AGE_NS = 15 * 60 * 1_000_000_000
REWIND_FORMAT = 14
_MAX_SETBACK_NS = MAX_AGE_NS // 2

_PIECE = 512


class Unrecorded(msgspec.Struct, frozen=True):
    """A command's value that is too large to remember. A repeated request gets None instead."""

    value: bytes


class Request(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request that was applied at `index` and `now_ns`. `error` is in wire form."""

    request_id: str
    index: int
    now_ns: int
    value: Any = None
    error: dict[str, Any] | None = None

    def result(self) -> Applied | NomadError:
        """Return the recorded result."""
        if self.error is not None:
            return NomadError.from_wire(self.error)
        return Applied(index=self.index, value=self.value)


class Requests:
    """The table of requests, oldest first."""

    def __init__(self) -> None:
        # Finding the first item of a plain dict takes longer with every item that was deleted before it.
        self._by_id: OrderedDict[str, Request] = OrderedDict()
        # The latest time of any entry: a leader whose clock is behind does not make requests older or younger.
        self._latest_ns = 0

    def __len__(self) -> int:
        return len(self._by_id)

    def find(self, request_id: str) -> Request | None:
        """Return the request with this ID, if any. An empty ID never matches."""
        return self._by_id.get(request_id) if request_id else None

    def remember(
        self,
        request_id: str,
        index: int,
        now_ns: int,
        result: Applied | NomadError,
        *,
        most: int | None = None,
    ) -> None:
        """Record a result and evict old ones. most: the size limit, or None for EARLY_FORMAT_MAX_REQUESTS."""
        most = EARLY_FORMAT_MAX_REQUESTS if most is None else most
        self._latest_ns = max(self._latest_ns, now_ns)
        if request_id:
            value = result.value if isinstance(result, Applied) else None
            self._by_id[request_id] = Request(
                request_id,
                index,
                now_ns,
                None if isinstance(value, Unrecorded) else value,
                _stored(result) if isinstance(result, NomadError) else None,
            )
        while self._by_id:
            oldest = next(iter(self._by_id.values()))
            aged = self._latest_ns - oldest.now_ns > MAX_AGE_NS
            if not aged and len(self._by_id) <= most:
                return
            del self._by_id[oldest.request_id]

    def is_ahead_of(self, now_ns: int) -> bool:
        """Whether an earlier entry is dated so much later that new requests would be forgotten too soon."""
        return self._latest_ns - now_ns > _MAX_SETBACK_NS

    def rewind(self, now_ns: int) -> None:
        """Continue from an earlier time, keeping every request."""
        self._latest_ns = now_ns
        for key, request in list(self._by_id.items()):
            self._by_id[key] = msgspec.structs.replace(request, now_ns=min(request.now_ns, now_ns))

    def capture(self) -> tuple[int, list[Request]]:
        """Return a point-in-time copy of the table."""
        return self._latest_ns, list(self._by_id.values())

    def restore(self, pieces: Iterable[bytes]) -> None:
        """Load the output of `encode`. Raises msgspec.DecodeError."""
        self._by_id = OrderedDict()
        self._latest_ns = 0
        for piece in pieces:
            latest_ns, requests = msgspec.msgpack.decode(piece, type=tuple[int, list[Request]])
            self._latest_ns = latest_ns
            self._by_id.update((request.request_id, request) for request in requests)


def _stored(error: NomadError) -> dict[str, Any]:
    """The table must be the same on servers of every version, so it omits the subcode."""
    return {key: value for key, value in error.to_wire().items() if key != "subcode"}


def encode(captured: tuple[int, list[Request]]) -> Iterator[bytes]:
    """Encode a captured table in chunks, for a snapshot."""
    latest_ns, requests = captured
    for start in range(0, max(1, len(requests)), _PIECE):
        yield msgspec.msgpack.encode((latest_ns, requests[start : start + _PIECE]))


def comparable(captured: tuple[int, list[Request]]) -> Iterator[bytes]:
    """Encode a captured table for the state check, without error messages.

    After an upgrade, one server may load a result from its snapshot while another replays the entry with reworded text.
    """
    latest_ns, requests = captured
    for start in range(0, max(1, len(requests)), _PIECE):
        piece = [
            msgspec.structs.replace(request, error=request.error | {"message": ""})
            if request.error
            else request
            for request in requests[start : start + _PIECE]
        ]
        yield msgspec.msgpack.encode((latest_ns, piece))
