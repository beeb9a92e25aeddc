"""The rules of consensus: elections, log matching, replication, reads, proposals, membership.

Other modules refer to these rules by number:

 M1 Messages of the wrong type are dropped, and only members' responses count. Requests are served for any sender,
    because a server with an outdated configuration could otherwise never catch up.
 M2 The log is truncated only at a conflict (Raft 5.3). A late or duplicate message removes nothing.
 M3 An append with a stale term gets the current term in response, so that a server with a higher term is not stuck.
 M4 Responses carry the leader's round (ReadIndex) and their term. Those from an earlier term are dropped.
 M5 Elections use pre-vote. Votes are denied while there is a live leader, except in a transfer, and count once per server.
 M6 Truncating the log at or below the commit index stops the server.
 M7 A snapshot is installed only if it advances the state, and never over a log that has its last entry.
 M8 Membership changes run one at a time. A learner receives the log, but does not count until it is promoted.
 M9 Until a server whose disk went back has caught up, it votes only for a log that is as complete as every other voter's.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

from nomadpy.raft import membership_history as conf
from nomadpy.raft import messages as wire
from nomadpy.raft.config import PeerSpec, RaftConfig, StateMachine
from nomadpy.raft.disk_rollback import RollbackGuard, furthest
from nomadpy.raft.pysyncobj_seam import LEADER, MEMBERSHIP, NO_OP, REGULAR
from nomadpy.raft.replica import Completion, Replica
from nomadpy.raft.replication import Head, Outbox, Progress, ReadQueue, Waiter
from nomadpy.raft.storage.journal import Journal, SafetyError
from nomadpy.raft.storage.snapshots import Receiver, SnapshotHeader, SnapshotStore
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy

_MAX_APPLIED_PER_ROUND = 2000
_APPLY_BUDGET_S = 0.01
_APPLIED_BYTES_PER_ROUND = 32 << 10
"""A round stops applying entries at these time and size limits, because one entry can hold thousands of changes."""
_COMMIT_SPREAD_S = 0.002
"""After a commit, the next append informs the followers; if there is none, a heartbeat does after this time."""

log = logs.get(__name__)


class RaftCore(Replica):
    """One server's consensus state. `receive` and `tick` are synchronous, and only update memory and queue messages."""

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
        self.reads = ReadQueue()
        self.receiver: Receiver | None = None
        self.leader_contact: float | None = None
        self.more_to_do = False
        self.holding_proposals = False
        self.role_changes: list[tuple[bool, int]] = []
        self._proposals: deque[tuple[bytes, Completion | None]] = deque()
        self.rollback = RollbackGuard()
        self._remembered: dict[str, wire.Durable] = {}
        self._announced_term = 0
        self._echo_round = 0
        self._spread_at: float | None = None
        self._heartbeat_due = False
        self._last_vote_terms: dict[str, int] = {}
        self._pre_vote_attempt = 0
        self._pre_votes: set[str] | None = None
        self._pre_vote_won = False
        self._noop_index = 0
        self._campaign_by_transfer = False
        super().__init__(
            config=config,
            journal=journal,
            snapshots=snapshots,
            outbox=outbox,
            state_machine=state_machine,
            clock=clock,
            entropy=entropy,
            override=override,
        )
        if self._is_only_voter():
            self.campaign_at_next_tick()

    # ---- queries

    def is_ready_leader(self) -> bool:
        """Whether this is a leader that has applied its no-op, and therefore all previously committed entries."""
        return self.is_leader() and self.applied_index() >= self._noop_index > 0

    def next_deadline(self) -> float:
        """Return the monotonic time at which `tick` next has work to do."""
        if self.is_leader():
            if not self.followers():
                return self.clock.monotonic() + 1.0
            due = self.next_heartbeat_at()
            return due if self._spread_at is None else min(due, self._spread_at)
        return self.election_deadline()

    # ---- actions

    def propose(self, command: bytes, completion: Completion) -> None:
        """Queue a command for the next tick."""
        self._proposals.append((bytes([REGULAR]) + command, completion))

    def propose_nothing(self, completion: Completion | None) -> None:
        """Queue an entry that only takes up an index."""
        self._proposals.append((bytes([NO_OP]), completion))

    def propose_change(self, change: conf.Change, completion: Completion) -> None:
        """Queue a membership change for the next tick."""
        self._proposals.append((bytes([MEMBERSHIP]) + conf.encode_change(change), completion))

    def bootstrap(self, begin: conf.Begin) -> None:
        """Write the first configuration as the log's second entry, the same on every server that gets the same peers."""
        assert self.journal.last_index == 1
        assert not self.history.current.peers
        self.enter()
        self._append(bytes([MEMBERSHIP]) + conf.encode_change(begin), 0)
        self._refresh_members()
        if self._is_only_voter():
            self.campaign_at_next_tick()

    def hand_over(self, server_id: str) -> bool:
        """Tell a follower to take over leadership. Return False if it is lagging or disconnected."""
        self.enter()
        progress = self.progress.get(server_id)
        if not self.is_leader() or progress is None or not self.outbox.is_connected(server_id):
            return False
        if self.history.current.peer(server_id) is None:
            return False
        if progress.match != self.journal.last_index:
            return False
        self.outbox.send(server_id, wire.TimeoutNow(self.term()))
        return True

    def link_changed(self, peer: PeerSpec, connected: bool) -> None:
        """Handle a peer connecting or disconnecting."""
        progress = self.progress.get(peer.id)
        if connected and progress is not None:
            progress.reconnected()
            self._heartbeat_due = True
        if not connected:
            self.rollback.standings.pop(peer.id, None)

    # ---- disk rollbacks (M9)

    def durable(self) -> tuple[int, int]:
        """Return a term and an index that this server will always have, for its peers to remember."""
        return self.durable_term, min(self.commit_index(), self.durable_index)

    def remember(self, server_id: str, durable: tuple[int, int]) -> None:
        """Note another server's result of `durable`."""
        earlier = self._remembered.get(server_id, wire.Durable())
        self._remembered[server_id] = furthest(earlier, wire.Durable(*durable))

    def standing_for(self, server_id: str) -> wire.Standing:
        """Return this server's part of a handshake."""
        remembered = self._remembered.get(server_id, wire.Durable())
        journal = self.journal
        return wire.Standing(self.term(), journal.last_term, journal.last_index, remembered)

    def note_standing(self, peer: PeerSpec, standing: wire.Standing) -> None:
        """Handle a peer's part of a handshake."""
        self.enter()
        self.rollback.standings[peer.id] = standing
        if self.rollback.detect(standing, self.term(), self.journal.last_index):
            log.warning(
                "this server's disk went back in time; until it has caught up, it votes only if all servers are up",
                last_index=self.journal.last_index,
                acknowledged_index=standing.remembered.index,
                told_by=peer.name,
            )
        if self.rollback.is_recovering:
            self.adopt_term(max(known.term for known in self.rollback.standings.values()))

    def _may_vote(self, term: int, last_term: int, last_index: int) -> bool:
        voter_ids = [peer.id for peer in self.members()]
        return self.rollback.allows(term, last_term, last_index, voter_ids)

    def _end_recovery(self, commit: int) -> None:
        """Only a commit index from the leader's own term covers everything that earlier leaders committed."""
        if commit <= self.commit_index() and self.journal.term_at(commit) == self.term():
            self.rollback.caught_up(self.term())
            log.info("caught up after a disk rollback", index=commit)

    # ---- snapshots

    def install(self, header: SnapshotHeader, leader: PeerSpec | None) -> bool:
        """Install a verified, staged snapshot (M7). Return False if the log has caught up with it in the meantime."""
        self.enter()
        if self.is_leader() or self._holds(header.index, header.term):
            return False
        if self.receiver is not None and self.receiver.restore is not None:
            self.receiver.restore()
        else:
            self.state_machine.restore(self.snapshots.chunks(header, staged=True))
        self.journal.reset(header.index, header.term)
        self.history.reset(header.index, header.configuration, header.term)
        self.set_applied(header.index)
        self.set_commit(header.index)
        self._commit_before = header.index
        self._abandon(header.index)
        self._refresh_members()
        if leader is not None:
            self._accept_append(leader, header.index)
        self.on_applied(header.index)
        log.info("snapshot installed", index=header.index, term=header.term)
        return True

    # ---- elections

    def ask_for_vote(self, server_id: str, term: int, last_index: int, last_term: int) -> None:
        """Send a vote request."""
        self.outbox.send(
            server_id, wire.VoteRequest(term, last_index, last_term, self._campaign_by_transfer)
        )

    def grant_vote(self, server_id: str, term: int) -> None:
        """Send a vote."""
        self.outbox.send(server_id, wire.VoteReply(term))

    def on_state_changed(self, before: int, after: int) -> None:
        """Set up or tear down leader state."""
        if after == LEADER:
            self._noop_index = self.journal.last_index + 1
            self.replicator.start()
        if before == LEADER:
            self._noop_index = 0
            self.holding_proposals = False
            self.reads.fail()
            if self._announced_term:
                self.role_changes.append((False, self._announced_term))
                self._announced_term = 0

    def may_campaign(self) -> bool:
        """Whether to campaign after an election timeout, which requires a transfer or a successful pre-vote (M5)."""
        self._campaign_by_transfer = False
        position = (self.journal.last_term, self.journal.last_index)
        if self.is_voter() and self._may_vote(self.term() + 1, *position):
            if not self.members():
                return True
            if self.transfer_requested():
                self._campaign_by_transfer = True
                return True
            if self._pre_vote_won:
                self._pre_vote_won, self._pre_votes = False, None
                return True
            self._request_pre_votes()
        self.forget_leader()
        self.postpone_election()
        return False

    def _request_pre_votes(self) -> None:
        self._pre_vote_attempt += 1
        self._pre_votes = set()
        request = wire.PreVoteRequest(
            term=self.term() + 1,
            last_index=self.journal.last_index,
            last_term=self.journal.last_term,
            attempt=self._pre_vote_attempt,
        )
        for peer in self.members():
            self.outbox.send(peer.id, request)

    # ---- apply

    def apply_committed(self) -> None:
        """Apply a limited batch of committed entries, so that the event loop stays responsive."""
        if self.is_leader() and self.commit_index() > self.durable_index:
            # The leader counts itself, and its newest entry (the no-op of an election in this very round) is not
            # on disk before the round ends.
            self.set_commit(self._commit_before)
        commit, applied = self.commit_index(), self.applied_index()
        if commit > self._commit_before and self._spread_at is None:
            self._spread_at = self.clock.monotonic() + _COMMIT_SPREAD_S
        self._commit_before = commit
        if commit > applied:
            last = min(commit, applied + _MAX_APPLIED_PER_ROUND)
            size, until_s = 0, self.clock.monotonic() + _APPLY_BUDGET_S
            for entry in self.journal.slice(applied + 1, last):
                self._apply(entry)
                size += len(entry[0])
                if size >= _APPLIED_BYTES_PER_ROUND or self.clock.monotonic() >= until_s:
                    break
            self.on_applied(self.applied_index())
        self.more_to_do = commit > self.applied_index()
        if self.is_ready_leader() and self._announced_term != self.term():
            self._announced_term = self.term()
            self.rollback.caught_up(self.term())
            self.role_changes.append((True, self._announced_term))
        self._finish_reads()

    # ---- proposals and replication

    def finish_tick(self) -> None:
        """Append the queued proposals, and replicate to the followers."""
        if not self.is_leader():
            while self._proposals:
                completion = self._proposals.popleft()[1]
                if completion is not None:
                    completion(0, None, "not-leader")
            self._heartbeat_due = False
            return
        if not self.holding_proposals:
            self._append_proposals()
        if self.reads.start_round(self.commit_index()):
            self._heartbeat_due = True
        now = self.clock.monotonic()
        if self._spread_at is not None and now >= self._spread_at:
            self._heartbeat_due = True
        self._replicate(now)
        self._finish_reads()

    def _append_proposals(self) -> None:
        count = size = 0
        term = self.term()
        unstated = self.history.unstated
        if unstated is not None:
            # Servers that join later do not have the override, so record it in the log before any other change.
            change = conf.encode_change(conf.Replace(unstated))
            self._append(bytes([MEMBERSHIP]) + change, term)
            self._refresh_members()
        while (
            self._proposals
            and count < self.settings.max_batch
            and size < self.settings.max_batch_bytes
        ):
            command, completion = self._proposals.popleft()
            if command[0] == MEMBERSHIP and not self._may_change_members():
                if completion is not None:
                    completion(0, None, "denied")
                continue
            index = self._append(command, term)
            if command[0] == MEMBERSHIP:
                self._refresh_members()
            if completion is not None:
                self._waiting.setdefault(index, []).append((term, completion))
            count += 1
            size += len(command)
        if self._proposals:
            self.more_to_do = True

    def _may_change_members(self) -> bool:
        """Enforce M8. A new leader must also commit an entry in its own term first."""
        return self.is_ready_leader() and self.history.last_change_index <= self.commit_index()

    def heartbeat_is_due(self) -> None:
        """Schedule a heartbeat for the end of the tick."""
        self._heartbeat_due = True

    def _replicate(self, now: float) -> None:
        heartbeat, self._heartbeat_due = self._heartbeat_due, False
        if heartbeat:
            # When idle, four heartbeats per minimum election timeout are enough, which saves CPU time.
            idle = self.commit_index() == self.journal.last_index and not self.reads.is_waiting
            rest_s = self.settings.election_min_s / 4 if idle else 0.0
            self.postpone_heartbeat(now + max(self.settings.heartbeat_s, rest_s))
        head = Head(self.term(), self.commit_index(), self.reads.round)
        all_notified = self.replicator.replicate(head, heartbeat=heartbeat)
        if heartbeat or all_notified:
            self._spread_at = None

    # ---- reads

    def read_index(self, waiter: Waiter) -> None:
        """Request an index that covers every acknowledged write. A later tick resolves the waiter."""
        if self.is_ready_leader():
            self.reads.add(waiter)
        else:
            waiter.refuse()

    def _finish_reads(self) -> None:
        if not (self.reads.is_waiting and self.is_leader()):
            return
        rounds = sorted((self.progress[p.id].round for p in self.members()), reverse=True)
        needed = self._quorum() - 1
        confirmed = rounds[needed - 1] if needed else self.reads.round
        self.reads.finish(confirmed, self.applied_index())

    # ---- messages

    def can_wait(self, message: wire.Message) -> bool:
        """Whether a message is a heartbeat response that changes nothing, and can wait for the next round.

        Otherwise, every response would wake an idle leader.
        """
        return (
            type(message) is wire.AppendReply
            and message.ok
            and message.index == self.journal.last_index == self.commit_index()
            and self.is_leader()
            and message.term == self.term()
            and not self.reads.is_waiting
        )

    def receive(self, peer: PeerSpec, message: wire.Message) -> None:
        """Handle one message from an authenticated server."""
        self.enter()
        handler = _HANDLERS.get(type(message))
        if handler is None:
            return
        if isinstance(message, wire.ANSWERS) and self.history.current.server(peer.id) is None:
            return
        handler(self, peer, message)

    def _leader_is_fresh(self) -> bool:
        """Whether there is a live leader, in which case votes are denied. Check-quorum deposes a leader without a majority."""
        if self.is_leader():
            return True
        contact = self.leader_contact
        return (
            contact is not None and self.clock.monotonic() - contact < self.settings.election_min_s
        )

    def _note_leader_contact(self, peer: PeerSpec, term: int, leader_round: int) -> bool:
        """Follow the sender of an append or snapshot. Return False if its term is stale (M3)."""
        if term < self.term():
            self.outbox.send(peer.id, wire.TermHint(self.term()))
            return False
        if term == self.term() and self.is_leader():
            raise SafetyError(f"two leaders in term {term}: {peer.id} and this server")
        self.leader_contact = self.clock.monotonic()
        self._pre_votes, self._pre_vote_won = None, False
        self._echo_round = leader_round
        self.handle_append(peer, term)
        return True

    def _on_append(self, peer: PeerSpec, message: wire.AppendEntries) -> None:
        if not self._note_leader_contact(peer, message.term, message.round):
            return
        journal = self.journal
        prev_index, prev_term = message.prev_index, message.prev_term
        entries = message.entries
        first = journal.first_index
        if prev_index < first:
            # These entries are covered by a snapshot. They are committed, so the leader has them too.
            skipped = first - prev_index
            if skipped > len(entries):
                self._accept_append(peer, first)
                return
            prev_index, prev_term = first, entries[skipped - 1][0]
            entries = entries[skipped:]
        known_term = journal.term_at(prev_index)
        if known_term is None:
            self._reject_append(peer, journal.last_index + 1)
            return
        if known_term != prev_term:
            if prev_index <= self.commit_index():
                raise SafetyError(
                    f"entry {prev_index} is committed with term {known_term}, {peer.id} leads with {prev_term}"
                )
            self._reject_append(peer, self._start_of_term(prev_index, known_term))
            return
        last = prev_index + len(entries)
        conflict = self._first_difference(prev_index, entries)
        if conflict is not None:
            self._cut(conflict)
            changed = False
            for offset in range(conflict - prev_index - 1, len(entries)):
                term, command = entries[offset]
                index = prev_index + 1 + offset
                journal.append(command, index, term)
                changed = self._note_change(command, index, term) or changed
            if changed:
                self._refresh_members()
        self._commit_to(min(message.commit, last))
        if self.rollback.is_recovering:
            self._end_recovery(message.commit)
        self._accept_append(peer, last)

    def _accept_append(self, peer: PeerSpec, index: int) -> None:
        self.outbox.send(peer.id, wire.AppendReply(self.term(), self._echo_round, True, index))

    def _reject_append(self, peer: PeerSpec, next_index: int) -> None:
        self.outbox.send(
            peer.id, wire.AppendReply(self.term(), self._echo_round, False, next_index)
        )

    def _on_append_reply(self, peer: PeerSpec, message: wire.AppendReply) -> None:
        progress = self._check_reply(peer, message.term, message.round)
        if progress is None:
            return
        if not message.ok:
            progress.refused(message.index, self.journal.last_index)
        elif message.index <= self.journal.last_index:
            progress.agreed(message.index)
        if self._votes(peer):
            self.note_match(peer, progress.match)
        self._finish_reads()

    def _check_reply(self, peer: PeerSpec, term: int, reply_round: int) -> Progress | None:
        """Validate a response to the leader. Return None if it is from another term (M4)."""
        if term > self.term():
            self.adopt_term(term)
            return None
        progress = self.progress.get(peer.id)
        if not self.is_leader() or term != self.term() or progress is None:
            return None
        progress.round = max(progress.round, reply_round)
        progress.answered_at = self.clock.monotonic()
        if self._votes(peer):
            self.note_answer(peer)
        return progress

    def _on_snapshot_chunk(self, peer: PeerSpec, message: wire.SnapshotChunk) -> None:
        if not self._note_leader_contact(peer, message.term, message.round):
            return
        if self._holds(message.index, message.snapshot_term):
            self._accept_append(peer, message.index)
            return
        receiver = self.receiver
        expected = (message.index, message.snapshot_term)
        if receiver is None or (receiver.index, receiver.term) != expected:
            if receiver is not None:
                receiver.discard()
            receiver = self.receiver = self.snapshots.receiver(*expected)
        accepted = receiver.take(message.offset, message.data, last=message.last)
        self.outbox.send(
            peer.id,
            wire.SnapshotReply(
                term=self.term(),
                round=self._echo_round,
                index=receiver.index,
                attempt=message.attempt,
                ok=accepted,
                offset=receiver.expected,
            ),
        )

    def _on_snapshot_reply(self, peer: PeerSpec, message: wire.SnapshotReply) -> None:
        progress = self._check_reply(peer, message.term, message.round)
        transfer = progress.transfer if progress is not None else None
        if transfer is None or (transfer.index, transfer.attempt) != (
            message.index,
            message.attempt,
        ):
            return
        if message.ok:
            transfer.acked = max(transfer.acked, message.offset)
        else:
            transfer.rewind(message.offset)

    def _on_vote_request(self, peer: PeerSpec, message: wire.VoteRequest) -> None:
        if not message.transfer and self._leader_is_fresh():
            return
        if not self._may_vote(message.term, message.last_term, message.last_index):
            return
        self.handle_vote_request(peer, message.term, message.last_index, message.last_term)

    def _on_vote_reply(self, peer: PeerSpec, message: wire.VoteReply) -> None:
        """Pass on each server's vote once per term, because PySyncObj counts messages and not voters (M5)."""
        if message.term > self._last_vote_terms.get(peer.id, 0) and self._votes(peer):
            self._last_vote_terms[peer.id] = message.term
            self.handle_vote(peer, message.term)

    def _on_pre_vote_request(self, peer: PeerSpec, message: wire.PreVoteRequest) -> None:
        local_position = (self.journal.last_term, self.journal.last_index)
        granted = (
            message.term > self.term()
            and (message.last_term, message.last_index) >= local_position
            and not self._leader_is_fresh()
            and self._may_vote(message.term, message.last_term, message.last_index)
        )
        self.outbox.send(peer.id, wire.PreVoteReply(self.term(), granted, message.attempt))

    def _on_pre_vote_reply(self, peer: PeerSpec, message: wire.PreVoteReply) -> None:
        if self.is_leader():
            return
        if message.term > self.term():
            self.adopt_term(message.term)
            self._pre_votes = None
        elif (
            message.granted
            and self._pre_votes is not None
            and message.attempt == self._pre_vote_attempt
            and self._votes(peer)
        ):
            self._pre_votes.add(peer.id)
            if len(self._pre_votes) + 1 >= self._quorum():
                self._pre_vote_won = True
                self.campaign_at_next_tick()

    def _on_term_hint(self, _peer: PeerSpec, message: wire.TermHint) -> None:
        self.adopt_term(message.term)

    def _on_timeout_now(self, peer: PeerSpec, message: wire.TimeoutNow) -> None:
        if not self.is_leader() and self.is_voter():
            self.handle_timeout_now(peer, message.term)


_HANDLERS: dict[type, Callable[[RaftCore, PeerSpec, Any], None]] = {
    wire.AppendEntries: RaftCore._on_append,
    wire.AppendReply: RaftCore._on_append_reply,
    wire.SnapshotChunk: RaftCore._on_snapshot_chunk,
    wire.SnapshotReply: RaftCore._on_snapshot_reply,
    wire.VoteRequest: RaftCore._on_vote_request,
    wire.VoteReply: RaftCore._on_vote_reply,
    wire.PreVoteRequest: RaftCore._on_pre_vote_request,
    wire.PreVoteReply: RaftCore._on_pre_vote_reply,
    wire.TermHint: RaftCore._on_term_hint,
    wire.TimeoutNow: RaftCore._on_timeout_now,
}
