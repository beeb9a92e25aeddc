"""One Raft core without a transport or an event loop, which a test drives one message at a time."""

from nomadpy.raft import PeerSpec, RaftConfig
from nomadpy.raft.core import REGULAR, RaftCore
from nomadpy.raft.membership_history import Begin
from nomadpy.raft.messages import AppendEntries, AppendReply, PreVoteReply, VoteReply
from nomadpy.raft.storage.journal import Journal
from nomadpy.raft.storage.snapshots import SnapshotStore
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.simulator.disk import MemoryFiles
from tests.support.raft_members import Values

BASE = 2
"""Every log starts with an empty entry and the first configuration, both of term 0."""


def peer(name):
    return PeerSpec(name, name, f"{name}:4647")


def append(term, *, after=(), entries=(), commit=0, round=0):
    """after: the terms of the leader's log up to the new entries. commit: counted from BASE."""
    commands = [(entry, bytes([REGULAR])) for entry in entries]
    return AppendEntries(
        term, BASE + commit, round, BASE + len(after), after[-1] if after else 0, commands
    )


class Server:
    """Also serves as its core's clock and outbox."""

    def __init__(self, name="a", voters="abc", core_class=RaftCore, **settings):
        self.name = name
        self.now_s = 100.0
        self._sent = []
        files = MemoryFiles()
        self.core = core_class(
            config=RaftConfig(
                server_id=name, name=name, address=peer(name).address, data_dir="/", **settings
            ),
            journal=Journal(files, "/log", segment_bytes=1 << 20, fsync=True),
            snapshots=SnapshotStore(files, "/snapshots", fsync=True),
            outbox=self,
            state_machine=Values(),
            clock=self,
            entropy=SeededEntropy(name),
        )
        self.core.bootstrap(Begin("cluster", tuple(map(peer, voters))))
        self.step()

    def monotonic(self):
        return self.now_s

    def send(self, server_id, message):
        self._sent.append((server_id, message))

    def is_connected(self, _):
        return True

    def add_peer(self, _):
        pass

    drop_peer = add_peer

    @property
    def log(self):
        """The terms of the entries after BASE."""
        return [term for _, _, term in self.core.journal.entries][BASE:]

    @property
    def committed(self):
        """How many entries after BASE are committed."""
        return max(0, self.core.commit_index() - BASE)

    def step(self, seconds=0.0):
        """Finish a round, and return the recipients and messages."""
        self.now_s += seconds
        self.core.tick()
        self.core.note_durable()
        sent, self._sent = self._sent, []
        return sent

    def receive(self, sender, message):
        """Return the messages that go back to the sender."""
        self.core.receive(peer(sender), message)
        return [reply for recipient, reply in self.step() if recipient == sender]

    def time_out(self):
        return self.step(self.core.settings.election_max_s + 0.01)

    def acknowledge(self, sender, count, *, term=None, round=0):
        return self.receive(
            sender, AppendReply(term or self.core.term(), round, True, BASE + count)
        )


def follower(log=(), *, term=2, commit=0, **options):
    """Return server a, which has just heard from its leader b."""
    server = Server(**options)
    server.receive("b", append(term, entries=log, commit=commit))
    return server


def candidate(log=(), **options):
    """Return a candidate in term 3."""
    server = follower(log, **options)
    for voter, request in server.time_out():
        server.receive(voter, PreVoteReply(2, True, request.attempt))
    server.step()
    assert (server.core.term(), server.core.is_leader()) == (3, False)
    return server


def leader(log=(), **options):
    """Return the leader of term 3, whose own first entry is not committed yet."""
    server = candidate(log, **options)
    for voter in server.core.members():
        server.receive(voter.id, VoteReply(3))
    assert server.log == [*log, 3]
    return server
