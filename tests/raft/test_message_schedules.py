"""Raft is safe when any message can be delayed across elections, duplicated or lost."""

from collections import Counter

import pytest

from nomadpy.raft.core import RaftCore
from nomadpy.raft.storage.journal import SafetyError
from tests.support import selection
from tests.support.raft_schedules import play


@pytest.mark.seeded
def test_no_schedule_breaks_safety():
    for seed in selection.seeds(2000 if selection.LONG else 6):
        play(seed)


def test_schedules_include_elections_reads_transfers_and_membership_changes():
    observers = [play(seed) for seed in range(1, 5)]
    seen = sum((observer.seen for observer in observers), Counter())
    assert seen.keys() == {"reads", "transfers", "membership changes"}
    assert max(len(set(observer.committed)) for observer in observers) > 1


class CommitsItsStaleTail(RaftCore):
    def receive(self, sender, message):
        self._message = message
        super().receive(sender, message)

    def _commit_to(self, _matched):
        super()._commit_to(min(self._message.commit, self.journal.last_index))


class AcceptsEarlierReplies(RaftCore):
    def _check_reply(self, sender, term, reply_round):
        return super()._check_reply(sender, max(term, self.term()), reply_round)


class ForgetsItsVotersAtATimeout(RaftCore):
    def may_campaign(self):
        self._last_vote_terms.clear()
        return super().may_campaign()


class ReadsWithoutAMajority(RaftCore):
    def _finish_reads(self):
        self.reads.finish(self.reads.round, self.applied_index())


class ChangesMembersConcurrently(RaftCore):
    def _may_change_members(self):
        return True


def is_caught(seed, core_class):
    try:
        play(seed, core_class)
    except AssertionError, SafetyError:
        return True
    return False


@pytest.mark.parametrize(
    ("broken", "seed"),
    [
        (CommitsItsStaleTail, 1),
        (AcceptsEarlierReplies, 6),
        (ForgetsItsVotersAtATimeout, 34),
        (ReadsWithoutAMajority, 1),
        (ChangesMembersConcurrently, 5),
    ],
)
def test_control_a_broken_rule_is_caught(broken, seed):
    # The given seed finds the bug. The later ones are a fallback for when the schedule changes.
    assert any(is_caught(later, broken) for later in range(seed, seed + 300))
