"""Five Raft cores under a random schedule, in which any message can be delayed across elections, duplicated or lost.

The cluster simulator delivers messages over ordered streams that time out, and its batches are longer than a follower's stale
tail. It therefore never delivers a vote twice, and almost never a reply two terms late or an append that ends before such a
tail. Here, each append carries one entry.
"""

import random
from collections import Counter, defaultdict

from nomadpy.raft.core import RaftCore
from nomadpy.raft.membership_history import Add, Remove
from nomadpy.raft.messages import VoteReply
from nomadpy.raft.replication import Waiter
from tests.support.raft_cores import BASE, Server, peer

NAMES = "abcde"
"""With three servers, one acknowledgment is a majority, so a late one is almost always still true."""


def voters_of(server):
    return {voter.id for voter in server.core.history.current.peers}


def is_majority(names, voters):
    return len(names & voters) > len(voters) / 2


class Observer:
    """Checks each rule as soon as it is broken, because few violations go on to lose an entry."""

    def __init__(self, servers):
        self.servers = servers
        self.committed = []
        self.leaders = {}
        self.seen = Counter()
        self._votes = defaultdict(set)

    def check(self, server, voters, sent):
        """Check a round of `server`, which began with these voters and sent these messages."""
        for recipient, message in sent:
            if isinstance(message, VoteReply):
                self._votes[message.term, recipient].add(server.name)
        self._check_commit(server, voters)
        if server.core.is_leader():
            self._check_election(server, voters)
            self._check_progress(server)

    def _check_election(self, server, voters):
        term = server.core.term()
        if term not in self.leaders:
            votes = self._votes[term, server.name] | {server.name}
            assert is_majority(votes, voters), "a leader was elected without a majority"
            assert server.log[: len(self.committed)] == self.committed or self._is_deposed(term), (
                "a new leader lacks a committed entry"
            )
            self.leaders[term] = server.name
        assert self.leaders[term] == server.name, "one term has two leaders"

    def _is_deposed(self, term):
        """Late votes can elect a leader after a later term has already committed entries."""
        return self.committed[-1] > term

    def _check_commit(self, server, voters):
        own = server.log[: server.committed]
        assert own[: len(self.committed)] == self.committed[: len(own)], (
            "servers committed different entries"
        )
        if len(own) > len(self.committed):
            holders = {name for name, other in self.servers.items() if other.log[: len(own)] == own}
            assert is_majority(holders, voters), "an entry was committed without a majority"
            self.committed = own

    def _check_progress(self, leader):
        for name, progress in leader.core.progress.items():
            follower = self.servers[name]
            count = max(0, progress.match - BASE)
            if follower.core.term() <= leader.core.term():
                assert follower.log[:count] == leader.log[:count], (
                    "the leader counts an entry that a follower lacks"
                )


class Read(Waiter):
    def __init__(self, observer):
        self._observer = observer
        self._committed_before = len(observer.committed)

    def resolve(self, index):
        assert index - BASE >= self._committed_before, "a read missed a committed entry"
        self._observer.seen["reads"] += 1

    def refuse(self):
        pass


class Schedule:
    """Odd seeds also change the membership. Even seeds keep five voters, where miscounting is more likely to show."""

    def __init__(self, seed, core_class):
        self.servers = {name: Server(name, NAMES, core_class, max_batch=1) for name in NAMES}
        self.observer = Observer(self.servers)
        self._chance = random.Random(seed)
        self._changes_members = seed % 2 == 1
        self._queue = []
        self._held = []
        self._minority = set()

    def step(self):
        server = self.servers[self._chance.choice(NAMES)]
        draw = self._chance.random()
        if draw < 0.008:
            self._partition(server)
        elif draw < 0.016:
            self.observer.seen["transfers"] += server.core.hand_over(self._chance.choice(NAMES))
        elif draw < 0.04 and self._changes_members:
            self._change_members(server)
        elif draw < 0.12:
            server.core.propose_nothing(None)
        elif draw < 0.15:
            server.core.read_index(Read(self.observer))
        elif draw < 0.17:
            # A slow server times out while its messages are still on their way.
            server.now_s += 0 if server.core.is_leader() else 1.0
        elif self._held and draw < 0.35:
            self._deliver(self._held.pop(self._choose_held()))
            return
        elif self._queue:
            self._deliver(self._queue.pop(0))
            return
        else:
            server.now_s += 0.3
        self._finish_round(server)

    def _choose_held(self):
        """Favor recent messages, because most of the old ones no longer change anything."""
        count = len(self._held)
        oldest = self._chance.choice([0, max(0, count - 10)])
        return self._chance.randrange(oldest, count)

    def _partition(self, companion):
        """Usually cut off the newest leader and one more server, and let the others time out."""
        leaders = [server for server in self.servers.values() if server.core.is_leader()]
        newest = max(leaders, key=lambda server: server.core.term(), default=companion)
        self._minority = {newest.name, companion.name} if self._chance.random() < 0.7 else set()
        for server in self.servers.values():
            server.now_s += 0 if server.core.is_leader() else 1.0

    def _change_members(self, server):
        # A leader hands over its role before it is removed.
        name = self._chance.choice(NAMES.replace(server.name, ""))
        change = Remove(name, final=False) if name in voters_of(server) else Add(peer(name))

        def count(_index, _result, outcome):
            self.observer.seen["membership changes"] += outcome == "done"

        server.core.propose_change(change, count)

    def _deliver(self, packet):
        sender, recipient, message = packet
        if (sender in self._minority) != (recipient in self._minority):
            self._held.append(packet)
            return
        if self._chance.random() < 0.3:
            self._held.append(packet)
        server = self.servers[recipient]
        server.core.receive(peer(sender), message)
        self._finish_round(server)

    def _finish_round(self, server):
        voters = voters_of(server)
        sent = server.step()
        self._queue += [(server.name, recipient, message) for recipient, message in sent]
        self.observer.check(server, voters, sent)


def play(seed, core_class=RaftCore, steps=4000):
    """Run one schedule, and return its observer."""
    schedule = Schedule(seed, core_class)
    try:
        for _ in range(steps):
            schedule.step()
    except Exception as error:
        error.add_note(f"Repeat this schedule with NOMADPY_FIRST_SEED={seed} NOMADPY_SEEDS=1.")
        raise
    return schedule.observer
