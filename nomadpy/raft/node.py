"""The public interface of a Raft server: status, proposals, reads and membership changes.

The round loop in main_loop.py does the work.
"""

import asyncio
import heapq
from collections.abc import Callable

from nomadpy.raft import membership_history as conf
from nomadpy.raft.config import PeerSpec
from nomadpy.raft.main_loop import RoundLoop
from nomadpy.raft.replication import Waiter
from nomadpy.rpc.network import ByteStream
from nomadpy.runtime.errors import (
    ConflictError,
    DeadlineError,
    DefiniteError,
    InvalidRequestError,
    NomadError,
    NotLeaderError,
    ProposalTimeoutError,
    TooLargeError,
    UnreachableError,
)


class RaftNode(RoundLoop):
    """Replicates commands to a state machine. All methods belong to one event loop; `run` does the work."""

    # ---- status

    @property
    def initialized(self) -> bool:
        """Whether there is a configuration, from disk, from bootstrap or from a leader."""
        current = self.core.history.current
        return bool(current.peers or current.learners)

    @property
    def is_leader(self) -> bool:
        """Whether this server is the leader and has applied all previously committed entries."""
        return self.core.is_ready_leader()

    @property
    def leader(self) -> PeerSpec | None:
        """The leader, as far as this server knows."""
        if self.core.is_leader():
            return self.config.peer
        leader = self.core.leader_peer()
        return None if leader is None or leader.id == self.config.server_id else leader

    @property
    def term(self) -> int:
        """The current term."""
        return self.core.term()

    @property
    def applied_index(self) -> int:
        """The last log index applied to the state machine."""
        return self.core.applied_index()

    @property
    def commit_index(self) -> int:
        """The last log index known to be committed."""
        return self.core.commit_index()

    @property
    def is_replaying(self) -> bool:
        """Whether committed entries that were on disk at startup have yet to be applied."""
        return self.applied_index < min(self.commit_index, self._last_index_at_start)

    @property
    def last_index(self) -> int:
        """The last index of this server's log."""
        return self.journal.last_index

    @property
    def last_contact_s(self) -> float:
        """Seconds since the last contact with a leader, or since startup if there was none. 0 on the leader."""
        if self.core.is_leader():
            return 0.0
        contact = self.core.leader_contact
        return self._clock.monotonic() - (self._started_at if contact is None else contact)

    @property
    def follower_silences_s(self) -> list[float]:
        """Return the seconds since each follower last responded. Empty unless this server is the leader."""
        return self.core.silences_s() if self.core.is_leader() else []

    def peers(self) -> list[tuple[PeerSpec, bool]]:
        """Return the current configuration as (server, is voter) pairs, sorted by ID."""
        current = self.core.history.current
        servers = [(p, True) for p in current.peers] + [(p, False) for p in current.learners]
        return sorted(servers, key=lambda item: item[0].id)

    @property
    def removed(self) -> tuple[str, ...]:
        """Return the IDs of the permanently removed servers that are still remembered."""
        return self.core.history.current.removed

    @property
    def configuration_index(self) -> int:
        """The index of the latest configuration change, or 0 for the initial configuration or one from a snapshot."""
        return self.core.history.last_change_index

    def progress(self, server_id: str) -> tuple[int, float] | None:
        """Return a follower's match index and the seconds since it last responded.

        Returns None unless this server is the leader and that follower has responded.
        """
        progress = self.core.progress.get(server_id)
        if not self.core.is_leader() or progress is None or progress.answered_at is None:
            return None
        return progress.match, self._clock.monotonic() - progress.answered_at

    def stats(self) -> dict[str, str]:
        """Return the stats for `agent-info` and `/v1/agent/self`, under the names that existing tools expect."""
        latest = self.snapshots.latest
        state = "Leader" if self.core.is_leader() else "Follower"
        never_contacted = self.core.leader_contact is None and not self.core.is_leader()
        return {
            "state": state,
            "term": str(self.term),
            "last_log_index": str(self.last_index),
            "last_log_term": str(self.journal.last_term),
            "commit_index": str(self.commit_index),
            "applied_index": str(self.applied_index),
            "fsm_pending": str(self.commit_index - self.applied_index),
            "last_snapshot_index": str(latest.index if latest else 0),
            "last_snapshot_term": str(latest.term if latest else 0),
            "num_peers": str(len(self.core.members())),
            "latest_configuration": ",".join(p.id for p in self.core.history.current.peers),
            "last_contact": "never" if never_contacted else f"{self.last_contact_s * 1000:.0f}ms",
            "rounds": str(self._rounds),
            "syncs": str(self.journal.syncs),
        }

    # ---- operations

    async def bootstrap(self, peers: list[PeerSpec]) -> None:
        """Write the initial configuration durably. Every server must be given the same peers.

        Raises ConflictError if one already exists, or InvalidRequestError if this server is not among the peers.
        """
        if self.initialized:
            raise ConflictError("raft: this server already has a configuration")
        if self.config.server_id not in {peer.id for peer in peers}:
            raise InvalidRequestError("raft: the first configuration must include this server")
        if len({peer.id for peer in peers}) != len(peers):
            raise InvalidRequestError(
                "raft: two servers in the first configuration have the same ID"
            )
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def begin() -> None:
            if done.cancelled():
                return
            if self.initialized or self.journal.last_index != 1:
                done.set_exception(ConflictError("raft: this server already has a configuration"))
                return
            self.core.bootstrap(conf.begin(peers))
            self._after_sync.append(lambda: _finish(done))

        if self._running:
            self._post(begin)
            await done
            return
        # Do this before the first round and without awaiting, so that nothing else uses the journal.
        begin()
        self._persist()
        self.core.note_durable()
        self._run_after_sync()
        await done

    async def propose(self, data: bytes, *, timeout_s: float = 10) -> tuple[int, object]:
        """Replicate a command, and return its index and the state machine's result.

        Raises NotLeaderError (definite, with the details leader_id and leader_address), ProposalTimeoutError (it may
        still commit), TooLargeError, or DefiniteError if too many proposals are pending.
        """
        if len(data) > self.config.max_command_bytes:
            raise TooLargeError(
                f"raft: a command of {len(data)} bytes is over the limit of {self.config.max_command_bytes}"
            )
        if self._in_flight >= self.config.max_pending:
            raise DefiniteError("raft: too many proposals are queued, try again later", status=503)
        return await self._propose(
            lambda completion: self.core.propose(data, completion), timeout_s
        )

    async def read_index(self, *, timeout_s: float = 5) -> int:
        """Return a locally applied index that covers every write acknowledged before this call.

        Raises NotLeaderError, DeadlineError.
        """
        if not self.core.members() and self.core.is_ready_leader():
            # No other server has a vote, so none can lead or have acknowledged a write.
            return self.applied_index
        waiter = _FutureWaiter(self)
        self.core.read_index(waiter)
        self._wake.set()
        try:
            async with asyncio.timeout(timeout_s):
                return await waiter.future
        except TimeoutError as cause:
            raise DeadlineError("raft: no majority confirmed the leadership in time") from cause

    async def wait_applied(self, index: int, *, timeout_s: float) -> None:
        """Wait until `index` is applied. Raises DeadlineError."""
        if self.applied_index >= index:
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._applied_waiters, (index, next(self._order), future))
        try:
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError as cause:
            raise DeadlineError(
                f"raft: index {index} was not applied in time, this server is at {self.applied_index}"
            ) from cause

    def require_format(self, version: int) -> None:
        """Reject servers that cannot read this log format from now on."""
        self.transport.require_format(version)

    async def add_server(self, peer: PeerSpec, *, timeout_s: float = 10) -> None:
        """Add a voter, or change a member's address. The server must be reachable.

        Raises NotLeaderError, UnreachableError, ProposalTimeoutError, or ConflictError if another change is
        uncommitted.
        """
        self._require_leader()
        if self.core.history.current.peer(peer.id) == peer:
            return
        await self._probe(peer)
        await self._change(conf.Add(peer), timeout_s)

    async def add_learner(self, peer: PeerSpec, *, timeout_s: float = 10) -> None:
        """Add a non-voting server. `add_server` promotes it once it has caught up.

        Raises the same errors as `add_server`, or InvalidRequestError if the server is a voter.
        """
        self._require_leader()
        if self.core.history.current.learner(peer.id) == peer:
            return
        if self.core.history.current.peer(peer.id) is not None:
            raise InvalidRequestError(f"raft: {peer.id} is already a voter")
        await self._probe(peer)
        await self._change(conf.AddLearner(peer), timeout_s)

    async def _probe(self, peer: PeerSpec) -> None:
        if peer.id == self.config.server_id:
            return
        try:
            await self.transport.probe(peer)
        except (OSError, TimeoutError, ValueError, NomadError) as cause:
            raise UnreachableError(
                f"raft: {peer.name} is not responding at {peer.address}, so it cannot join: {cause}"
            ) from cause

    async def raise_log(self, index: int, *, timeout_s: float = 600) -> None:
        """Fill the log with empty entries until it ends at `index` or later, all of them committed.

        Raises as `propose` does.
        """

        def fill(completion: Callable[[int, object, str], None]) -> None:
            for _ in range(min(index - self.last_index, self.config.max_batch) - 1):
                self.core.propose_nothing(None)
            self.core.propose_nothing(completion)

        try:
            async with asyncio.timeout(timeout_s):
                while self.last_index < index:
                    await self._propose(fill, timeout_s)
        except TimeoutError as cause:
            raise DeadlineError(
                f"raft: timed out waiting for the log to reach index {index}"
            ) from cause

    async def remove_server(
        self, server_id: str, *, final: bool = True, timeout_s: float = 10
    ) -> None:
        """Remove a server from the configuration. final: remember its ID, so that it cannot rejoin.

        Instead of removing itself, the leader transfers leadership and raises NotLeaderError, so that the caller
        retries on the new leader. Also raises ConflictError, ProposalTimeoutError, or InvalidRequestError for the last
        server.
        """
        self._require_leader()
        if self.core.history.current.server(server_id) is None:
            return
        if server_id == self.config.server_id:
            if not self.core.members():
                raise InvalidRequestError("raft: cannot remove the last voter")
            await self.transfer_leadership(None)
            raise self._not_leader()
        await self._change(conf.Remove(server_id, final), timeout_s)

    async def transfer_leadership(self, to: str | None, *, timeout_s: float = 10) -> None:
        """Transfer leadership to the server `to`, or to the one with the longest log. Proposals wait until it finishes.

        Raises NotLeaderError, InvalidRequestError for an unknown server, or DeadlineError on a timeout.
        """
        self._require_leader()
        voters = {peer.id for peer in self.core.members()}
        if to is not None and to not in voters:
            raise InvalidRequestError(
                f"raft: cannot transfer leadership: {to} is not another voter"
            )
        if not voters:
            raise InvalidRequestError("raft: cannot transfer leadership: no other voters")
        term = self.term
        self.core.holding_proposals = True
        try:
            async with asyncio.timeout(timeout_s):
                while self.core.is_leader() and self.term == term:
                    self._post(lambda: self._hand_over(to))
                    await asyncio.sleep(self.config.heartbeat_s)
        except TimeoutError as cause:
            raise DeadlineError("raft: the leadership transfer timed out") from cause
        finally:
            self.core.holding_proposals = False
            self._wake.set()

    def _hand_over(self, to: str | None) -> None:
        progress = self.core.progress
        ready = [to] if to is not None else sorted(progress, key=lambda i: (-progress[i].match, i))
        for server_id in ready:
            if self.core.hand_over(server_id):
                return

    def _require_leader(self) -> None:
        if not self.is_leader:
            raise self._not_leader()

    def _not_leader(self) -> NotLeaderError:
        leader = self.leader
        if leader is not None and leader.id == self.config.server_id:
            leader = None
        return NotLeaderError(
            "raft: this server is not the leader",
            leader_id=leader.id if leader else "",
            leader_address=leader.address if leader else "",
        )

    async def _change(self, change: conf.Change, timeout_s: float) -> None:
        await self._propose(
            lambda completion: self.core.propose_change(change, completion), timeout_s
        )

    async def _propose(
        self,
        submit: Callable[[Callable[[int, object, str], None]], None],
        timeout_s: float,
    ) -> tuple[int, object]:
        if not self.core.is_leader():
            raise self._not_leader()
        future: asyncio.Future[tuple[int, object]] = asyncio.get_running_loop().create_future()

        def complete(index: int, result: object, outcome: str) -> None:
            if future.done():
                return
            if outcome == "done":
                future.set_result((index, result))
            elif outcome == "denied":
                future.set_exception(
                    ConflictError("raft: another membership change is not committed yet")
                )
            elif outcome == "unknown":
                future.set_exception(
                    ProposalTimeoutError("raft: leadership was lost during the operation")
                )
            else:
                future.set_exception(self._not_leader())

        submit(complete)
        self._wake.set()
        self._in_flight += 1
        waiting = self._deadlines.add(future, timeout_s)
        try:
            return await future
        finally:
            del waiting[future]
            self._in_flight -= 1

    async def serve(self, stream: ByteStream) -> None:
        """Serve another server's stream until it closes. The listener has already read the first byte (R)."""
        await self.transport.serve(stream)


class _FutureWaiter(Waiter):
    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self.future: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def resolve(self, index: int) -> None:
        if not self.future.done():
            self.future.set_result(index)

    def refuse(self) -> None:
        if not self.future.done():
            self.future.set_exception(self._node._not_leader())


def _finish(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
