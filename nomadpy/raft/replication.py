"""The leader's side of replication: follower progress, what to send next, and pending reads."""

from collections import deque
from typing import Protocol

import msgspec

from nomadpy.raft import messages as wire
from nomadpy.raft.config import PeerSpec, RaftConfig
from nomadpy.raft.membership_history import Configuration
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.snapshots import SnapshotHeader, SnapshotStore

_MAX_CHUNKS_IN_FLIGHT = 8


class Outbox(Protocol):
    """The transport interface that the core uses."""

    def send(self, server_id: str, message: wire.Message) -> None:
        """Queue a message, or drop it if the server is not connected."""
        ...

    def add_peer(self, peer: PeerSpec) -> None:
        """Keep a connection to this server."""
        ...

    def drop_peer(self, server_id: str) -> None:
        """Close the connections to this server."""
        ...

    def is_connected(self, server_id: str) -> bool:
        """Whether requests to this server would be sent."""
        ...


class Head(msgspec.Struct, frozen=True):
    """The leader's state, as included in each of its messages."""

    term: int
    commit: int
    round: int


class Replicator:
    """Sends followers heartbeats, missing entries, or a snapshot if those entries have been compacted."""

    def __init__(
        self, config: RaftConfig, journal: Journal, snapshots: SnapshotStore, outbox: Outbox
    ) -> None:
        self.progress: dict[str, Progress] = {}
        self._config = config
        self._journal = journal
        self._snapshots = snapshots
        self._outbox = outbox
        self._shared: dict[tuple[int, int], wire.AppendEntries] = {}

    def set_members(self, server_ids: list[str]) -> list[str]:
        """Set the followers, and return the IDs that were removed."""
        removed_ids = [server_id for server_id in self.progress if server_id not in server_ids]
        for server_id in removed_ids:
            del self.progress[server_id]
        for server_id in server_ids:
            if server_id not in self.progress:
                self.progress[server_id] = Progress(self._journal.last_index + 1)
        return removed_ids

    def start(self) -> None:
        """Reset every follower's progress on becoming the leader."""
        for server_id in self.progress:
            self.progress[server_id] = Progress(self._journal.last_index + 1)

    def replicate(self, head: Head, *, heartbeat: bool) -> bool:
        """Send pending entries. With `heartbeat`, every follower gets a message.

        Returns True if every connected follower was sent entries, and therefore the commit index.
        """
        self._shared = {}
        all_notified = True
        for server_id, progress in self.progress.items():
            if not self._outbox.is_connected(server_id):
                progress.transfer = None
                continue
            if progress.next <= self._journal.first_index:
                sent = self._send_snapshot(server_id, progress, head)
            else:
                sent = self._send_entries(server_id, progress, head)
            if heartbeat and not sent:
                self._send_heartbeat(server_id, progress, head)
            all_notified = all_notified and sent
        return all_notified

    def _send_heartbeat(self, server_id: str, progress: Progress, head: Head) -> None:
        if progress.transfer is not None:
            self._outbox.send(server_id, self._chunk(progress.transfer, head, b"", last=False))
            return
        journal = self._journal
        prev_index = max(min(progress.next - 1, journal.last_index), journal.first_index)
        progress.waiting = False
        self._outbox.send(server_id, self._append(prev_index, 0, head))

    def _send_entries(self, server_id: str, progress: Progress, head: Head) -> bool:
        progress.transfer = None
        sent = False
        while progress.next <= self._journal.last_index and progress.may_send(
            self._config.window_bytes
        ):
            size = count = 0
            last = progress.next + self._config.max_batch - 1
            for command, _, _ in self._journal.slice(progress.next, last):
                size += len(command)
                count += 1
                if size >= self._config.append_bytes:
                    break
            self._outbox.send(server_id, self._append(progress.next - 1, count, head))
            progress.sent(progress.next + count - 1, size)
            sent = True
        return sent

    def _append(self, prev_index: int, count: int, head: Head) -> wire.AppendEntries:
        """Build an AppendEntries message. Followers at the same index share it."""
        message = self._shared.get((prev_index, count))
        if message is None:
            prev_term = self._journal.term_at(prev_index)
            assert prev_term is not None
            entries = self._journal.slice(prev_index + 1, prev_index + count)
            message = self._shared[prev_index, count] = wire.AppendEntries(
                term=head.term,
                commit=head.commit,
                round=head.round,
                prev_index=prev_index,
                prev_term=prev_term,
                entries=[(term, command) for command, _, term in entries],
            )
        return message

    def _send_snapshot(self, server_id: str, progress: Progress, head: Head) -> bool:
        latest = self._snapshots.latest
        assert latest is not None
        transfer = progress.transfer
        if transfer is None or transfer.index < self._snapshots.headers[0].index:
            transfer = progress.transfer = Transfer(latest.index, latest.term)
        header = SnapshotHeader(transfer.index, transfer.term, Configuration())
        size = self._config.snapshot_chunk_bytes
        sent = False
        while transfer.sent - transfer.acked < size * _MAX_CHUNKS_IN_FLIGHT:
            data = self._snapshots.read(header, transfer.sent, size + 1)
            if not data:
                break
            last = len(data) <= size
            self._outbox.send(server_id, self._chunk(transfer, head, data[:size], last=last))
            transfer.sent += min(len(data), size)
            sent = True
            if last:
                break
        return sent

    def _chunk(
        self, transfer: Transfer, head: Head, data: bytes, *, last: bool
    ) -> wire.SnapshotChunk:
        return wire.SnapshotChunk(
            term=head.term,
            commit=head.commit,
            round=head.round,
            index=transfer.index,
            snapshot_term=transfer.term,
            attempt=transfer.attempt,
            offset=transfer.sent,
            data=data,
            last=last,
        )


class Progress:
    """One follower's progress during one term.

    `match` is the last index that it has on disk, and `next` is the entry to send next. While `probing`, only one message is in
    flight, until the logs' common point is found.
    """

    __slots__ = (
        "answered_at",
        "in_flight",
        "in_flight_bytes",
        "match",
        "next",
        "probing",
        "round",
        "transfer",
        "waiting",
    )

    def __init__(self, next_index: int) -> None:
        self.match = 0
        self.next = next_index
        self.round = 0
        self.answered_at: float | None = None  # monotonic time of the last response
        self.probing = True
        self.waiting = False
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_bytes = 0
        self.transfer: Transfer | None = None

    def may_send(self, window_bytes: int) -> bool:
        """Whether more entries may go out now."""
        return not self.waiting and self.in_flight_bytes < window_bytes

    def sent(self, last_index: int, size: int) -> None:
        """Record that the entries up to `last_index` are in flight."""
        self.next = last_index + 1
        self.in_flight.append((last_index, size))
        self.in_flight_bytes += size
        self.waiting = self.probing

    def agreed(self, index: int) -> None:
        """Record that the follower's log matches up to `index`."""
        self.match = max(self.match, index)
        self.next = max(self.next, self.match + 1)
        self.probing = self.waiting = False
        self.transfer = None
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]

    def refused(self, wanted: int, last_index: int) -> None:
        """Handle a follower's rejection of an append. It asks for the entry `wanted` instead."""
        # A follower whose disk went back no longer has everything that it acknowledged.
        self.match = min(self.match, wanted - 1)
        self.restart(max(2, min(wanted, last_index + 1)))

    def reconnected(self) -> None:
        """Handle a reconnection, which may have lost in-flight messages."""
        self.restart(self.match + 1 if self.match else self.next)

    def restart(self, next_index: int) -> None:
        """Search for the common point again, from `next_index`."""
        self.next = next_index
        self.probing, self.waiting = True, False
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.transfer = None


class Transfer:
    """A snapshot transfer to one follower, with the bytes `sent` and the bytes `acked`.

    `attempt` increases when the follower asks for a different chunk, so that replies to earlier chunks can be ignored.
    """

    __slots__ = ("acked", "attempt", "index", "sent", "term")

    def __init__(self, index: int, term: int) -> None:
        self.index = index
        self.term = term
        self.attempt = 0
        self.sent = 0
        self.acked = 0

    def rewind(self, offset: int) -> None:
        """Send again from `offset`."""
        self.attempt += 1
        self.sent = self.acked = offset


class ReadQueue:
    """Linearizable reads with ReadIndex. A read is safe once a majority has acknowledged a round that began after it arrived.

    Every append carries the leader's latest round number, and every response echoes it.
    """

    def __init__(self) -> None:
        self.round = 0
        self._fresh: list[Waiter] = []
        self._open: deque[tuple[int, int, list[Waiter]]] = deque()

    @property
    def is_waiting(self) -> bool:
        """Whether any reads are pending."""
        return bool(self._fresh or self._open)

    def add(self, waiter: Waiter) -> None:
        """Queue a read for the next round."""
        self._fresh.append(waiter)

    def start_round(self, commit_index: int) -> bool:
        """Start a round for the queued reads, and return whether there were any."""
        if not self._fresh:
            return False
        self.round += 1
        self._open.append((self.round, commit_index, self._fresh))
        self._fresh = []
        return True

    def finish(self, confirmed_round: int, applied_index: int) -> None:
        """Resolve the reads whose round a majority has confirmed and whose index is applied."""
        while self._open:
            number, index, waiters = self._open[0]
            if number > confirmed_round or applied_index < index:
                return
            self._open.popleft()
            for waiter in waiters:
                waiter.resolve(index)

    def fail(self) -> None:
        """Fail all pending reads after losing leadership."""
        waiters = [*self._fresh, *(w for _, _, group in self._open for w in group)]
        self._fresh = []
        self._open.clear()
        for waiter in waiters:
            waiter.refuse()


class Waiter:
    """A pending request for a read index."""

    def resolve(self, index: int) -> None:
        """The read may be served from a state at `index` or later."""
        raise NotImplementedError

    def refuse(self) -> None:
        """Fail the read, because this server is not the leader."""
        raise NotImplementedError
