"""One server's replica: the log, its configuration, snapshots and the applied state.

Elections and messages are in core.py, whose docstring defines the rules M1 to M9.
"""

from collections.abc import Callable

from nomadpy.raft import membership_history as conf
from nomadpy.raft.config import PeerSpec, RaftConfig, StateMachine
from nomadpy.raft.pysyncobj_seam import MEMBERSHIP, REGULAR, Consensus
from nomadpy.raft.replication import Outbox, Replicator
from nomadpy.raft.storage.journal import Journal, LogEntry, SafetyError
from nomadpy.raft.storage.snapshots import SnapshotHeader, SnapshotStore
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import LOCAL_FAILURES, IndefiniteError, LogFormatError

log = logs.get(__name__)


class LocalFailureError(RuntimeError):
    """Applying a command failed for a reason that is specific to this server."""


Completion = Callable[[int, object, str], None]
"""Called with (index, result, outcome); outcome: done | not-leader | denied | replaced | unknown."""


class Replica(Consensus):
    """One server's log and the state derived from it. Synchronous, like its subclass RaftCore."""

    def __init__(
        self,
        *,
        config: RaftConfig,
        journal: Journal,
        snapshots: SnapshotStore,
        outbox: Outbox,
        state_machine: StateMachine,
        clock: Clock,
        entropy: Entropy,
        override: conf.Override | None = None,
    ) -> None:
        """override: see recovery.py. Raises CorruptionError if the snapshot and log are inconsistent."""
        self.snapshots = snapshots
        self.outbox = outbox
        self.state_machine = state_machine
        self.history = conf.ConfigurationHistory(override)
        self.replicator = Replicator(config, journal, snapshots, outbox)
        self.progress = self.replicator.progress
        self.durable_index = journal.last_index
        self.durable_term = 0
        self.on_applied: Callable[[int], None] = lambda _index: None
        self._waiting: dict[int, list[tuple[int, Completion]]] = {}
        self._commit_before = 1
        self._bytes_at_snapshot = 0
        self._snapshot_weight = 1
        if len(journal.entries) == 0 and snapshots.latest is not None:
            journal.reset(snapshots.latest.index, snapshots.latest.term)
        super().__init__(config, journal, clock, entropy)
        self._restore_at_start()
        self._refresh_members()

    # ---- configuration

    def leader_peer(self) -> PeerSpec | None:
        """Return the leader, if known."""
        peer = self.known_leader()
        return None if peer is None else self.history.current.server(peer.id) or peer

    def members(self) -> list[PeerSpec]:
        """Return the other voters, sorted by ID."""
        return [p for p in self.history.current.peers if p.id != self.me.peer.id]

    def followers(self) -> list[PeerSpec]:
        """Return the other servers that receive the log: voters first, then learners."""
        return self.members() + [
            p for p in self.history.current.learners if p.id != self.me.peer.id
        ]

    def is_voter(self) -> bool:
        """Whether this server itself is in the configuration."""
        return self.history.current.peer(self.me.peer.id) is not None

    def _is_only_voter(self) -> bool:
        return self.is_voter() and not self.members()

    def _quorum(self) -> int:
        return (len(self.members()) + 1) // 2 + 1

    def _votes(self, peer: PeerSpec) -> bool:
        return self.history.current.peer(peer.id) is not None

    def _refresh_members(self) -> None:
        """Sync PySyncObj's node set with the current configuration."""
        others = self.followers()
        removed_ids = self.replicator.set_members([peer.id for peer in others])
        for server_id in removed_ids:
            self.outbox.drop_peer(server_id)
        voters = self.members()
        self.set_members(voters)
        for peer in others:
            self.outbox.add_peer(peer)
        if self.is_leader():
            for peer in voters:
                # A learner's acknowledgments count as soon as it becomes a voter.
                self.note_match(peer, self.progress[peer.id].match)

    def _note_change(self, command: bytes, index: int, term: int) -> bool:
        if command[0] != MEMBERSHIP:
            return False
        self.history.append(index, conf.decode_change(command[1:]), term)
        return True

    # ---- the log

    def note_durable(self) -> None:
        """Record that the entire log is on disk."""
        self.durable_index = self.journal.last_index
        self.durable_term = self.journal.term

    def _append(self, command: bytes, term: int) -> int:
        index = self.journal.last_index + 1
        self.journal.append(command, index, term)
        self._note_change(command, index, term)
        return index

    def _holds(self, index: int, term: int) -> bool:
        return index <= self.commit_index() or self.journal.term_at(index) == term

    def _first_difference(self, prev_index: int, entries: list[tuple[int, bytes]]) -> int | None:
        """Return the index of the first entry that is missing or has a different term, or None if all match (M2)."""
        for offset, (term, _) in enumerate(entries, start=1):
            if self.journal.term_at(prev_index + offset) != term:
                return prev_index + offset
        return None

    def _cut(self, index: int) -> None:
        if index > self.journal.last_index:
            return
        if index <= self.commit_index():
            raise SafetyError(
                f"entry {index} would be cut off, but {self.commit_index()} entries are committed"
            )
        self.journal.truncate_from(index)
        self.durable_index = min(self.durable_index, index - 1)
        if self.history.truncate_from(index):
            self._refresh_members()

    def _start_of_term(self, index: int, term: int) -> int:
        """Where to try next after a conflict at `index`: skip all entries of the conflicting term."""
        low = max(self.commit_index(), self.journal.first_index) + 1
        while index > low and self.journal.term_at(index - 1) == term:
            index -= 1
        return max(index, low)

    def _commit_to(self, index: int) -> None:
        if index > self.commit_index():
            self.set_commit(index)

    # ---- snapshots

    def snapshot_due(self) -> SnapshotHeader | None:
        """Return the header for a new snapshot, or None if none is due."""
        latest = self.snapshots.latest
        applied = self.applied_index()
        entries = applied - (latest.index if latest else 0)
        size = self.journal.command_bytes - self._bytes_at_snapshot
        if entries < self.settings.snapshot_entries * self._snapshot_weight and (
            entries < 1 or size < self.settings.snapshot_bytes
        ):
            return None
        term = self.journal.term_at(applied)
        assert term is not None
        return SnapshotHeader(applied, term, self.history.at(applied))

    def snapshot_written(self, header: SnapshotHeader) -> None:
        """Compact the log after a local snapshot is written, keeping the trailing entries if another server may need them."""
        self.snapshots.adopt(header)
        self.history.rebase(header.index, header.configuration, header.term)
        self._compact()

    def _restore_at_start(self) -> None:
        header = self.snapshots.latest
        if header is not None:
            self.state_machine.restore(self.snapshots.chunks(header))
            self.history.reset(header.index, header.configuration, header.term)
            if self.journal.term_at(header.index) != header.term:
                # The log ends before the snapshot or diverges from it. A snapshot holds only committed entries, so the
                # divergent ones were never committed. (A received snapshot is renamed before the log is reset.)
                self.journal.reset(header.index, header.term)
            self.set_applied(header.index)
            self.set_commit(header.index)
            self._compact()
        self._commit_before = self.commit_index()
        for command, index, term in self.journal.entries:
            self._note_change(command, index, term)

    def _compact(self) -> None:
        latest = self.snapshots.latest
        if latest is not None:
            self._snapshot_weight = (
                1 + self.snapshots.size(latest) // self.settings.snapshot_step_bytes
            )
            oldest = self.snapshots.headers[0].index
            covered = min(latest.index, self.journal.last_index)
            if self.followers():
                first = self.journal.trailing(
                    covered, self.settings.trailing_entries, self.settings.trailing_bytes
                )
                self.journal.compact(first, min(first, oldest))
            else:
                # Until there is a second snapshot, the log on disk is the only other copy of the first.
                self.journal.compact(covered, oldest if oldest < covered else 0)
        self._bytes_at_snapshot = self.journal.command_bytes

    # ---- applying entries

    def _apply(self, entry: LogEntry) -> None:
        command, index, term = entry
        if index != self.applied_index() + 1:
            raise SafetyError(f"entry {index} would be applied after {self.applied_index()}")
        result: object = None
        if command[0] == REGULAR:
            result = self.apply_command(index, term, command[1:])
        self.set_applied(index)
        for proposed_term, completion in self._waiting.pop(index, ()):
            completion(index, result, "done" if proposed_term == term else "replaced")

    def apply_command(self, index: int, term: int, data: bytes) -> object:
        """Apply one command. `term` is the entry's term, for checkers that compare logs.

        Raises LogFormatError or LocalFailureError if this server must stop because it cannot apply an entry that others
        can.
        """
        try:
            return self.state_machine.apply(index, data)
        except LogFormatError:
            raise
        except LOCAL_FAILURES as cause:
            raise LocalFailureError(
                f"entry {index} of {len(data)} bytes could not be applied on this server ({cause!r}). Other "
                "servers may have applied it, so this one is stopping before its state diverges. Add memory or "
                "fix the error, then restart it"
            ) from cause
        except Exception as cause:
            # One bad command must not stop every server permanently.
            log.exception("the state machine raised an exception", index=index, term=term)
            return IndefiniteError(f"applying entry {index} failed: {cause!r}")

    def _abandon(self, index: int) -> None:
        """Fail the proposals that an installed snapshot covers, because their outcome is unknown."""
        for passed in sorted(i for i in self._waiting if i <= index):
            for _, completion in self._waiting.pop(passed):
                completion(passed, None, "unknown")
