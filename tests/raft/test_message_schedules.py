"""Raft is safe when any message can be delayed across elections, duplicated or lost, and each carries one entry.

The cluster simulator delivers messages over ordered streams that time out, and its batches are longer than a follower's stale
tail. It therefore almost never delivers a reply two terms late, or an append that ends before such a tail.
"""

import random

import pytest

from nomadpy.raft.core import RaftCore
from nomadpy.raft.storage.journal import SafetyError
from tests.support import selection
from tests.support.raft_cores import BASE, Server, peer

NAMES = "abcde"
"""With three servers, one acknowledgment is a majority, so a late one is almost always still true."""


def play(seed, core_class=RaftCore, steps=4000):
    """Return the committed log."""
    chance = random.Random(seed)
    servers = {name: Server(name, NAMES, core_class, max_batch=1) for name in NAMES}
    queue, held, committed = [], [], []
    minority = []
    for _ in range(steps):
        server = servers[chance.choice(NAMES)]
        seconds, draw = 0.0, chance.random()
        if draw < 0.008:
            leaders = [name for name in NAMES if servers[name].core.is_leader()]
            newest = max(leaders, key=lambda name: servers[name].core.term(), default="")
            minority = [newest, server.name] if chance.random() < 0.7 else []
            for other in servers.values():
                other.now_s += 0 if other.core.is_leader() else 1.0
        elif draw < 0.12:
            server.core.propose_nothing(None)
        elif queue or (held and draw < 0.3):
            source = held if held and draw < 0.3 else queue
            packet = source.pop(chance.randrange(len(source)) if source is held else 0)
            sender, recipient, message = packet
            if (sender in minority) != (recipient in minority):
                held.append(packet)
                continue
            if chance.random() < 0.3:
                held.append(packet)
            server = servers[recipient]
            server.core.receive(peer(sender), message)
        else:
            seconds = 0.3
        queue += [(server.name, *sent) for sent in server.step(seconds)]
        committed = check(server, servers, committed)
    return committed


def check(server, servers, committed):
    own = server.log[: server.committed]
    assert own[: len(committed)] == committed[: len(own)], "servers committed different entries"
    if len(own) > len(committed):
        holders = sum(other.log[: len(own)] == own for other in servers.values())
        assert holders >= 3, "an entry was committed without a majority"
    for name, progress in server.core.progress.items() if server.core.is_leader() else ():
        count = max(0, progress.match - BASE)
        if servers[name].core.term() <= server.core.term():
            assert servers[name].log[:count] == server.log[:count], (
                "the leader counts an entry that a follower lacks"
            )
    return max(own, committed, key=len)


@pytest.mark.seeded
def test_no_schedule_breaks_safety():
    logs = [play(seed) for seed in selection.seeds(500 if selection.LONG else 5)]
    assert max(len(set(log)) for log in logs) > 1, "no entries were committed in a second term"


class CommitsItsStaleTail(RaftCore):
    def receive(self, sender, message):
        self._message = message
        super().receive(sender, message)

    def _commit_to(self, _matched):
        super()._commit_to(min(self._message.commit, self.journal.last_index))


class AcceptsEarlierReplies(RaftCore):
    def _check_reply(self, sender, term, reply_round):
        return super()._check_reply(sender, max(term, self.term()), reply_round)


def is_caught(seed, core_class):
    try:
        play(seed, core_class)
    except (AssertionError, SafetyError):
        return True
    return False


@pytest.mark.parametrize("broken", [CommitsItsStaleTail, AcceptsEarlierReplies])
def test_control_a_broken_rule_is_caught(broken):
    # Seed 14 finds both. The others are a fallback for when the schedule changes.
    assert any(is_caught(seed, broken) for seed in range(14, 200))
