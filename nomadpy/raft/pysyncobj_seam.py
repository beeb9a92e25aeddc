"""A plain interface to PySyncObj's consensus core. This is the only module that uses its private names.

PySyncObj handles elections, terms, the commit rule and check-quorum. Its journal, serializer, transport, pickle, poller and
clock are replaced with stubs that do nothing or raise. `core.py` and `replica.py` replace its apply loop, replication,
compaction and membership.
"""

import functools
import hashlib
import inspect
import sys
from typing import Any

import google_crc32c
import pysyncobj
import pysyncobj.journal
import pysyncobj.node
import pysyncobj.transport

from nomadpy.raft.config import PeerSpec, RaftConfig
from nomadpy.raft.storage.journal import Journal, SafetyError
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy

PYSYNCOBJ_VERSION = "0.3.17"
PYSYNCOBJ_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
REGULAR, NO_OP, MEMBERSHIP = 0, 1, 2
"""Command types, stored in a command's first byte."""

_core: Any = sys.modules["pysyncobj.syncobj"]


def check_pysyncobj(version: str, source: str) -> None:
    """Raise RuntimeError unless this is exactly the source that the adapter was tested against."""
    digest = hashlib.sha256(source.encode()).hexdigest()
    if version != PYSYNCOBJ_VERSION or digest != PYSYNCOBJ_SHA256:
        raise RuntimeError(
            f"PySyncObj {version} (syncobj.py sha256 {digest}) is not what consensus was proved with: "
            f"{PYSYNCOBJ_VERSION} (sha256 {PYSYNCOBJ_SHA256}). Install it with `pip install "
            f"pysyncobj=={PYSYNCOBJ_VERSION}`. To move to another version, compare every private name used in "
            "nomadpy/raft/pysyncobj_seam.py with the new source, run the safety simulation and its controls, "
            "then change the two constants."
        )


check_pysyncobj(_core.VERSION, inspect.getsource(_core))


class _NoPickle:
    """Replaces PySyncObj's pickle module, to guarantee that none of our data is pickled."""

    @staticmethod
    def dumps(value: object, protocol: int | None = None) -> bytes:
        raise SafetyError(
            f"PySyncObj wanted to pickle {type(value).__name__} (protocol {protocol})"
        )

    @staticmethod
    def loads(data: bytes) -> object:
        raise SafetyError(f"PySyncObj wanted to unpickle {len(data)} bytes")


class _Time:
    """The clock that PySyncObj reads. Its code is synchronous and single-threaded, so each server installs its own clock on entry."""

    clock: Clock | None = None

    @classmethod
    def monotonic(cls) -> float:
        assert cls.clock is not None
        return cls.clock.monotonic()


class _NoPoller:
    """A stub poller, because PySyncObj does not manage our sockets."""

    def poll(self, timeout: float) -> None:
        """Nothing to wait for."""


_core.pickle = _NoPickle
_core.monotonicTime = _Time.monotonic
_core.createJournal = lambda journal=None: journal
_core.createPoller = lambda _kind=None: _NoPoller()


class NodeRef(pysyncobj.node.Node):  # type: ignore[misc]
    """PySyncObj's handle for a server. It iterates over sets of these, so the hash is a checksum of the ID to keep the order
    deterministic.
    """

    def __init__(self, peer: PeerSpec) -> None:
        super().__init__(peer.id)
        self.peer = peer
        self._hash = int(google_crc32c.value(peer.id.encode()))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, NodeRef) and self.peer.id == other.peer.id

    def __hash__(self) -> int:
        return self._hash


_ref = functools.lru_cache(maxsize=256)(NodeRef)
"""Every message needs a handle, and PySyncObj's are slow to create."""


class _JournalSeam(pysyncobj.journal.Journal):  # type: ignore[misc]
    """Adapts our journal to PySyncObj's interface."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal

    def add(self, command: bytes, idx: int, term: int) -> None:
        self._journal.append(bytes(command), idx, term)

    def __getitem__(self, item: Any) -> Any:
        return self._journal.entries[item]

    def __len__(self) -> int:
        return len(self._journal.entries)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802
        self._journal.set_hard_state(term, vote)

    def getCurrentTerm(self) -> int:  # noqa: N802
        return self._journal.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        return self._journal.vote

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802
        """The commit index is learned from the majority, never from disk."""

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return 1

    def _destroy(self) -> None:
        self._journal.close()


class _TransportSeam(pysyncobj.transport.Transport):  # type: ignore[misc]
    """Forwards the two messages that PySyncObj sends itself."""

    ready = True

    def __init__(self, consensus: Consensus) -> None:
        super().__init__(None, None, [])
        self._consensus = consensus

    def addNode(self, node: NodeRef) -> None:  # noqa: N802
        """Do nothing: the core updates the transport directly."""

    def dropNode(self, node: NodeRef) -> None:  # noqa: N802
        """Do nothing: the core updates the transport directly."""

    def send(self, node: NodeRef, message: dict[str, Any]) -> bool:
        kind = message["type"]
        if kind == "request_vote":
            self._consensus.ask_for_vote(
                node.peer.id,
                message["term"],
                message["last_log_index"],
                message["last_log_term"],
            )
        elif kind == "response_vote":
            self._consensus.grant_vote(node.peer.id, message["term"])
        else:
            raise SafetyError(f"PySyncObj wanted to send {kind}")
        return True

    def destroy(self) -> None:
        """Do nothing: the node closes the transport."""


class Consensus(pysyncobj.SyncObj):  # type: ignore[misc]
    """Wraps PySyncObj's private API. Everything is synchronous and single-threaded."""

    def __init__(
        self, config: RaftConfig, journal: Journal, clock: Clock, entropy: Entropy
    ) -> None:
        self.settings = config
        self.journal = journal
        self.clock = clock
        self.entropy = entropy
        self.me = NodeRef(config.peer)
        self.enter()
        settings = pysyncobj.SyncObjConf(
            autoTick=False,
            journalFile=_JournalSeam(journal),
            dynamicMembershipChange=True,
            useFork=False,
            appendEntriesUseBatch=True,
            commandsWaitLeader=False,
            raftMinTimeout=config.election_min_s,
            raftMaxTimeout=config.election_max_s,
            connectionTimeout=config.election_max_s * 2,
            appendEntriesPeriod=config.heartbeat_s,
            leaderFallbackTimeout=config.election_max_s,
            onStateChanged=self.on_state_changed,
        )
        super().__init__(self.me, [], settings, nodeClass=NodeRef, transport=_TransportSeam(self))

    # ---- implemented in core.py

    def ask_for_vote(self, server_id: str, term: int, last_index: int, last_term: int) -> None:
        """Send a vote request."""
        raise NotImplementedError

    def grant_vote(self, server_id: str, term: int) -> None:
        """Send a vote."""
        raise NotImplementedError

    def on_state_changed(self, before: int, after: int) -> None:
        """Handle a transition between FOLLOWER, CANDIDATE and LEADER."""
        raise NotImplementedError

    def may_campaign(self) -> bool:
        """Whether to start an election in this tick. Called after the election deadline has passed."""
        raise NotImplementedError

    def apply_committed(self) -> None:
        """Apply committed entries. Called in every tick, after the leader has updated its commit index."""
        raise NotImplementedError

    def heartbeat_is_due(self) -> None:
        """Called before `finish_tick` of the same tick."""
        raise NotImplementedError

    def finish_tick(self) -> None:
        """Process proposals and send appends at the end of every tick."""
        raise NotImplementedError

    # ---- driving

    def enter(self) -> None:
        """Install this server's clock. Call this before running any PySyncObj code."""
        _Time.clock = self.clock

    def tick(self) -> None:
        """Run the election, commit, apply, proposal and replication work that is due."""
        self.enter()
        self.doTick(0.0)

    def handle_append(self, leader: PeerSpec, term: int) -> None:
        """Handle the part of a leader's message that PySyncObj owns: the term, the current leader and the election deadline."""
        message = {"type": "append_entries", "term": term, "commit_index": self.commit_index()}
        self._SyncObj__onMessageReceived(_ref(leader), message)

    def handle_vote_request(
        self, candidate: PeerSpec, term: int, last_index: int, last_term: int
    ) -> None:
        """Grant or deny a vote, by PySyncObj's rules."""
        message = {
            "type": "request_vote",
            "term": term,
            "last_log_index": last_index,
            "last_log_term": last_term,
        }
        self._SyncObj__onMessageReceived(_ref(candidate), message)

    def handle_vote(self, voter: PeerSpec, term: int) -> None:
        """Count a vote, and become the leader if it completes a majority."""
        self._SyncObj__onMessageReceived(_ref(voter), {"type": "response_vote", "term": term})

    def handle_timeout_now(self, leader: PeerSpec, term: int) -> None:
        """Campaign in the next tick if `leader` is the leader."""
        self._SyncObj__onMessageReceived(_ref(leader), {"type": "timeout_now", "term": term})

    # ---- queries

    def is_leader(self) -> bool:
        """Whether this server considers itself the leader."""
        return bool(self._SyncObj__raftState == LEADER)

    def term(self) -> int:
        """The current term."""
        return int(self._SyncObj__raftCurrentTerm)

    def applied_index(self) -> int:
        """The last entry applied to the state machine."""
        return int(self._SyncObj__raftLastApplied)

    def commit_index(self) -> int:
        """The last entry known to be committed."""
        return int(self._SyncObj__raftCommitIndex)

    def known_leader(self) -> PeerSpec | None:
        """Return the leader, if known."""
        node = self._SyncObj__raftLeader
        return None if node is None else node.peer

    def transfer_requested(self) -> bool:
        """Whether the leader has requested that this server take over."""
        return bool(self._SyncObj__transferInProgress)

    def next_heartbeat_at(self) -> float:
        """Return the monotonic time of the next heartbeat."""
        return float(self._SyncObj__newAppendEntriesTime)

    def election_deadline(self) -> float:
        """Return the monotonic time of the election timeout."""
        return float(self._SyncObj__raftElectionDeadline)

    # ---- updates

    def set_applied(self, index: int) -> None:
        """Mark the entries up to `index` as applied."""
        self._SyncObj__raftLastApplied = index

    def set_commit(self, index: int) -> None:
        """Mark the entries up to `index` as committed."""
        self._SyncObj__raftCommitIndex = index

    def adopt_term(self, term: int) -> None:
        """Become a follower in `term` if it is higher than the current term."""
        if term > self.term():
            self._SyncObj__setCurrentTerm(term, None)
            self._SyncObj__setState(FOLLOWER)
            self.forget_leader()

    def forget_leader(self) -> None:
        self._SyncObj__raftLeader = None

    def campaign_at_next_tick(self) -> None:
        """Expire the election deadline."""
        self._SyncObj__raftElectionDeadline = float("-inf")

    def postpone_election(self) -> None:
        """Choose a new random election deadline."""
        self._SyncObj__raftElectionDeadline = (
            self.clock.monotonic() + self._SyncObj__generateRaftTimeout()
        )

    def postpone_heartbeat(self, until: float) -> None:
        """Delay the next heartbeat, because the followers were just contacted."""
        self._SyncObj__newAppendEntriesTime = until

    def set_members(self, others: list[PeerSpec]) -> None:
        """Set the other servers whose votes and acknowledgments count."""
        nodes = [_ref(peer) for peer in others]
        before = self.otherNodes
        self._SyncObj__updateClusterConfiguration(nodes)
        for node in nodes:
            if node not in before:
                self._SyncObj__raftMatchIndex[node] = 0
                self._SyncObj__lastResponseTime[node] = self.clock.monotonic()

    def note_answer(self, peer: PeerSpec) -> None:
        """Record a follower's response, for check-quorum."""
        self._SyncObj__lastResponseTime[_ref(peer)] = self.clock.monotonic()

    def silences_s(self) -> list[float]:
        """Return the seconds since each follower last responded."""
        now, response_times = self.clock.monotonic(), self._SyncObj__lastResponseTime
        return [now - response_times[node] for node in self.otherNodes if node in response_times]

    def note_match(self, peer: PeerSpec, index: int) -> None:
        """Record a follower's match index, for the commit rule."""
        self._SyncObj__raftMatchIndex[_ref(peer)] = index

    # ---- PySyncObj's methods, replaced (a method looked up as self.__x finds these names first)

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        return self.entropy.uniform(self.settings.election_min_s, self.settings.election_max_s)

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802
        return self.may_campaign()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        self.apply_committed()
        return False

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self.heartbeat_is_due()

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        self.finish_tick()

    def _SyncObj__parseChangeClusterRequest(self, command: bytes) -> None:  # noqa: N802
        """Hide membership changes from PySyncObj, because we handle them."""

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Do nothing, because we handle snapshots."""
