"""Serve reads: consistent or stale, immediate or blocking, with filtering and pagination.

A default read is linearizable on any server. The leader confirms its leadership with a round of
messages (raft.read_index); a follower requests that index from the leader and waits until it
has applied it. A `stale` read uses the local state.

In Nomad, a deposed leader that has not noticed yet can serve default reads. Here, one round of
messages rules that out for all pending reads, without relying on clocks. A blocking query
confirms only once, at the start, because applied entries are never rolled back.
"""

import asyncio
import io
import itertools
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterable
from typing import Any, Protocol

import msgspec

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.calls import IndexRequest, Read
from nomadpy.models.envelope import Answer, QueryOptions
from nomadpy.models.jobs.job import Job
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import servers
from nomadpy.runtime.errors import (
    ConnectionLostError,
    DeadlineError,
    InvalidRequestError,
    NoLeaderError,
    NotFoundError,
    NotLeaderError,
    UnreachableError,
)
from nomadpy.runtime.event_loop.task_pacing import Turns
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.long_work import LongWork
from nomadpy.server.kernel.reads.job_secrets import SecretsView
from nomadpy.server.kernel.reads.list_pacing import Pace, Steps
from nomadpy.server.kernel.reads.listing import ALL_ROWS, Listing
from nomadpy.server.kernel.reads.response_cache import (
    Body,
    EncodedRows,
    SharedBodies,
)
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import IndexKey, TableSpec, selected
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RESTORED

DEFAULT_WAIT_S = 300.0
MAX_WAIT_S = 300.0
CONSISTENT_TIMEOUT_S = 5.0
ASK_TIMEOUT_S = 2.0
RETRY_S = 0.1
_REPLAY_TIMEOUT_S = 60.0

Watched = list[Key] | Callable[[Snapshot], list[Key]]
"""The keys whose change may change a result, or a function if they depend on the state."""

_UNAVAILABLE_ERRORS = (
    NotLeaderError,
    NoLeaderError,
    UnreachableError,
    ConnectionLostError,
    DeadlineError,
)
_encoder = msgspec.json.Encoder(order=None)


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a read. `index` is that of the tables or the object, and `missing` is the 404
    message.

    `value` is encoded only when it is sent; bytes are sent unchanged.
    """

    index: int
    value: Any = None
    missing: str = ""


Scan = Generator[None, None, Found]
"""A long read, which yields to let other requests run."""


class LeaderCalls(Protocol):
    """Sends RPCs directly to the leader."""

    async def call_leader[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], request: Q, *, timeout_s: float | None = None
    ) -> R: ...


class _JsonList:
    """A JSON array that is joined incrementally, because joining 100 MB at the end would block the
    event loop.
    """

    def __init__(self) -> None:
        # Its value is handed out without another copy.
        self._text = io.BytesIO()
        self._text.write(b"[")
        self._joined = 0

    def add(self, rows: list[bytes]) -> None:
        """Append the rows added since the last call."""
        if len(rows) > self._joined:
            if self._joined:
                self._text.write(b",")
            self._text.write(b",".join(rows[self._joined :]))
            self._joined = len(rows)

    def joining(self, listing: Listing[Any]) -> Steps:
        """Run a listing's steps, appending the new rows after each."""
        for pause in listing.steps():
            self.add(listing.rows)
            yield pause

    def body(self, rows: list[bytes]) -> bytes:
        """The whole array."""
        self.add(rows)
        self._text.write(b"]")
        return self._text.getvalue()


class Queries:
    """Runs reads for the endpoints."""

    def __init__(self, core: Core, leader: LeaderCalls, long_work: LongWork) -> None:
        self._core = core
        self.pace = Pace(core.clock, long_work.do)
        self._leader = leader
        self._has_caught_up = False
        self._turns = Turns()
        self._bodies = SharedBodies()
        self.rows = EncodedRows()
        core.store.subscribe(self._changed)

    def _changed(self, changes: ChangeSet) -> None:
        if changes.restored:
            self.rows.clear()
        if deleted := [change.key for change in changes.changes if change.after is None]:
            self.rows.forget(deleted)

    async def answer(
        self,
        options: QueryOptions,
        watched: Watched,
        read: Callable[[Snapshot], Found | Scan],
        *,
        render: Callable[[Any], Awaitable[bytes]] | None = None,
    ) -> Answer:
        """Run `read` by the rules of `options`. `render` builds the body from the final value."""

        def scan_since_restore(scan: Scan, restored: int) -> Scan:
            return _not_before((yield from scan), restored)

        def read_since_restore(snapshot: Snapshot) -> Found | Scan:
            result, restored = read(snapshot), snapshot.table_index(RESTORED)
            if isinstance(result, Found):
                return _not_before(result, restored)
            return scan_since_restore(result, restored)

        result = await self.find(options, watched, read_since_restore)
        if render is not None:
            result = msgspec.structs.replace(result, value=await render(result.value))
        return self.reply(options, result)

    async def row(
        self,
        options: QueryOptions,
        table: str,
        find: Callable[[Snapshot], Any],
        *,
        missing: str,
        key: str | None = None,
        show: Callable[[Any], object] = lambda row: row,
    ) -> Answer:
        """Return the row that `find` selects, or a 404 with the message `missing`.

        A blocking query waits for a change of the row with `key`, or of the whole table if `key` is None.
        """

        def read(snapshot: Snapshot) -> Found:
            row = find(snapshot)
            if row is None:
                return Found(index=snapshot.table_index(table), missing=missing)
            return Found(index=row.modify_index, value=show(row))

        watched: Key = ("table", table) if key is None else ("table", table, key)
        return await self.answer(options, [watched], read)

    def encoded(self, context: CallContext, key: Hashable, row: Job | Allocation) -> bytes:
        """Return a whole job or allocation as the caller may see it, from the cache. key: its key in its table."""
        view = SecretsView(context.principal.rights)
        return self.rows.row((type(row), view.hides(row.namespace)), key, (row,), view.show)

    async def answer_beside(
        self,
        options: QueryOptions,
        read: Callable[[Snapshot], Found],
        run: Callable[[Callable[[], Found]], Awaitable[Found]],
    ) -> Answer:
        """Like `answer`, for a long scan of the state. run: runs it off the event loop."""
        reached = await self.find(
            options, [("index",)], lambda snapshot: Found(index=snapshot.index, value=snapshot)
        )
        return self.reply(options, await run(lambda: read(reached.value)))

    def reply(self, options: QueryOptions, found: Found) -> Answer:
        """Encode the result of `find`, with the read headers. Raises NotFoundError if it is missing."""
        if found.missing:
            raise NotFoundError(found.missing, **self._headers(options, found.index))
        value = found.value
        return Answer(
            body=value if type(value) is bytes else _encoder.encode(value),
            index=max(found.index, 1),
            **self._headers(options, 0, plain=True),
        )

    async def page(
        self,
        context: CallContext,
        method: Method[Read, Answer],
        request: Read,
        tables: tuple[str, ...],
        read: Callable[[Snapshot], Listing[Any]],
        *,
        body_of: Callable[[Listing[Any], int], bytes] | None = None,
        then: Iterable[None] = (),
        watched: list[Key] | None = None,
        version: Callable[[], int] = lambda: 0,
    ) -> Answer:
        """Return one page of a list. It is built in steps so that other requests can run, and identical requests share it.

        tables: the tables that the list depends on.
        watched: the keys to watch, or None for those entire tables.
        body_of: builds the body from the page and its index. None sends the rows as a JSON array.
        then: further steps that prepare the body.
        version: changes with anything else that the rows depend on.
        """
        options = request.options
        result = await self.find(
            options,
            [("table", name) for name in tables] if watched is None else watched,
            lambda snapshot: Found(index=snapshot.table_index(*tables), value=snapshot),
        )
        snapshot: Snapshot = result.value

        async def make() -> Body:
            listing, array = read(snapshot), _JsonList()
            listing.redact = SecretsView(context.principal.rights).show
            steps = listing.steps() if body_of else array.joining(listing)
            await self.pace.finish(itertools.chain(steps, then))
            if body_of is None:
                return Body(array.body(listing.rows), listing.next_token)
            return Body(body_of(listing, result.index), listing.next_token)

        # Callers with the same permissions share a response, whichever token they use.
        cache_options = msgspec.structs.replace(
            options, token="", min_index=0, wait_ns=0, allow_stale=False
        )
        permissions = context.principal.rights
        body = await self._bodies.get(
            (
                method.name,
                permissions,
                request.id,
                cache_options,
                tuple(sorted(request.flags.items())),
            ),
            (version(), *(snapshot.table_index(name) for name in tables)),
            make,
        )
        return Answer(
            body=body.body,
            # Never 0, because a query with index 0 would not block.
            index=max(result.index, 1),
            next_token=body.next_token,
            **self._headers(options, 0, plain=True),
        )

    async def members[T](
        self,
        context: CallContext,
        method: Method[Read, Answer],
        request: Read,
        under: tuple[TableSpec[str, T], str, IndexKey],
        row: Callable[[T], bytes],
        *,
        keep: Callable[[T], bool] = lambda _: True,
    ) -> Answer:
        """Return all rows under one key of a secondary index, built in steps like a page.

        under: the table, the index and its key. row: encodes a row. keep: filters the rows.
        """
        table, index, key = under

        def read(snapshot: Snapshot) -> Listing[T]:
            rows = selected(snapshot.rows(table), index, key).where(keep)
            return Listing(rows, ALL_ROWS, token=lambda _: "", row=row)

        watched: list[Key] = [("by", table.name, index, key)]
        return await self.page(context, method, request, (table.name,), read, watched=watched)

    async def find(
        self, options: QueryOptions, watched: Watched, read: Callable[[Snapshot], Found | Scan]
    ) -> Found:
        """Like `answer`, without encoding the result."""
        if not options.allow_stale:
            await self.consistent()
        elif self._core.raft.is_replaying:
            raft = self._core.raft
            await raft.wait_applied(raft.commit_index, timeout_s=_REPLAY_TIMEOUT_S)
        if options.min_index <= 0:
            return await self._finish(read(self._core.snapshot()))
        self._core.metrics.count("nomad.nomad.rpc.query")
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._wait_s(options)
        while True:
            changed: asyncio.Future[None] = loop.create_future()

            def wake(_index: int, changed: asyncio.Future[None] = changed) -> None:
                self._turns.grant(changed)

            keys = watched(self._core.snapshot()) if callable(watched) else watched
            handle = self._core.store.watch(keys, wake)
            try:
                result = await self._finish(read(self._core.snapshot()))
                if result.index > options.min_index:
                    return result
                # It can reference an entire snapshot, which would stay in memory while the query waits.
                del result
                async with asyncio.timeout_at(deadline):
                    await changed
            except TimeoutError:
                return await self._finish(read(self._core.snapshot()))
            finally:
                handle.cancel()

    async def _finish(self, result: Found | Scan) -> Found:
        if isinstance(result, Found):
            return result
        finished: list[Found] = []

        def steps() -> Steps:
            finished.append((yield from result))

        await self.pace.finish(steps())
        return finished.pop()

    async def consistent(self) -> None:
        """Wait until the local state includes every write acknowledged before the call.

        Raises NoLeaderError when no leader confirms in time.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CONSISTENT_TIMEOUT_S
        raft = self._core.raft
        while True:
            remaining_s = deadline - loop.time()
            if remaining_s <= 0:
                raise NoLeaderError
            try:
                if raft.is_leader:
                    await raft.read_index(timeout_s=remaining_s)
                else:
                    reply = await self._leader.call_leader(
                        servers.READ_INDEX,
                        IndexRequest(),
                        timeout_s=min(remaining_s, ASK_TIMEOUT_S),
                    )
                    await raft.wait_applied(reply.index, timeout_s=remaining_s)
            except _UNAVAILABLE_ERRORS:
                # The request has no side effects, so it is safe to retry whatever happened to it.
                await asyncio.sleep(RETRY_S)
            else:
                self._has_caught_up = True
                return

    async def caught_up(self) -> None:
        """Wait until the state has been current once since startup. Raises NoLeaderError.

        A server starts from its last snapshot, which can be weeks old. A node that took its routes, names or
        certificates from that would replace the newer ones that it is serving.
        """
        if not self._has_caught_up:
            await self.consistent()

    def _wait_s(self, options: QueryOptions) -> float:
        wait = options.wait_ns / 1e9
        wait = DEFAULT_WAIT_S if wait <= 0 else min(wait, MAX_WAIT_S)
        # Add jitter so that queries that started together do not return together.
        return wait + self._core.entropy.uniform(0.0, wait / 16)

    def _headers(self, options: QueryOptions, index: int, *, plain: bool = False) -> dict[str, Any]:
        raft = self._core.raft
        stale = options.allow_stale and not raft.is_leader
        headers: dict[str, Any] = {
            "last_contact_ms": int(raft.last_contact_s * 1000) if stale else 0,
            "known_leader": raft.leader is not None,
        }
        if not plain:
            headers["index"] = index
        return headers


def check_uuid_prefix(prefix: str, what: str) -> None:
    """Raise Nomad's error for a UUID prefix that has an odd number of digits or is not hexadecimal."""
    digits = prefix.replace("-", "")
    if len(digits) % 2:
        raise _lookup_error(what, "Input (without hyphens) must be even length")
    if len(prefix) > 36:
        raise _lookup_error(what, f"Invalid UUID length: {len(prefix)}")
    for character in digits:
        if character not in "0123456789abcdefABCDEF":
            raise _lookup_error(
                what,
                f"Invalid UUID: encoding/hex: invalid byte: U+{ord(character):04X} {character!r}",
            )


def check_uuid(identity: str, what: str) -> None:
    """Raise Nomad's error for an ID that is not 36 characters long."""
    if len(identity) != 36:
        raise _lookup_error(what, "UUID must be 36 characters")


def _lookup_error(kind: str, reason: str) -> InvalidRequestError:
    # The API returns 500 for these, as for every index lookup error.
    return InvalidRequestError(f"{kind} lookup failed: index error: {reason}", status=500)


def _not_before(result: Found, restored: int) -> Found:
    """A restore brings rows back with their old indexes, and queries blocked on them must be notified."""
    return result if result.index >= restored else msgspec.structs.replace(result, index=restored)


def truth(flags: dict[str, str], name: str) -> bool:
    """Read a boolean query parameter. One without a value is true."""
    return name in flags and flags[name].lower() not in ("0", "false", "f")
