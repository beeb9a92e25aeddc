"""Rule M9: a server whose disk went back in time does not vote as if it still had its log."""

import pytest

from nomadpy.raft import messages as wire
from nomadpy.raft.disk_rollback import RollbackGuard
from tests.support.raft_cores import BASE, Server, append, follower, leader, peer


def standing(term=2, last_term=2, last_index=BASE + 2, remembered=(2, BASE + 2)):
    return wire.Standing(term, last_term, last_index, wire.Durable(*remembered))


def rolled_back():
    """Return a follower that has lost an entry which b saw it commit."""
    server = follower([2])
    server.core.note_standing(peer("b"), standing())
    assert server.core.rollback.is_recovering
    return server


def gets_vote(server, term=3):
    return bool(server.receive("b", wire.VoteRequest(term, BASE + 9, 2, True)))


@pytest.mark.parametrize(
    ("term", "last_index", "went_back"),
    [(5, 10, False), (6, 11, False), (4, 10, True), (5, 9, True), (4, 11, True), (6, 9, True)],
)
def test_a_rollback_is_detected_once_if_a_peer_remembers_more(term, last_index, went_back):
    guard, report = RollbackGuard(), standing(remembered=(5, 10))
    assert guard.detect(report, term, last_index) is went_back
    assert guard.detect(report, term, last_index) is False
    assert guard.is_recovering is went_back


@pytest.mark.parametrize(
    ("other", "allowed"),
    [
        (standing(4, 3, 10), True),
        (standing(4, 2, 99), True),
        (standing(5, 3, 10), False),
        (standing(4, 3, 11), False),
        (standing(4, 4, 1), False),
        (None, False),
    ],
)
def test_a_candidate_must_be_as_complete_as_every_voter_and_in_a_later_term(other, allowed):
    guard = RollbackGuard()
    assert guard.allows(1, 0, 0, "bc")
    guard.detect(standing(), 0, 0)
    guard.standings = {"b": standing(1, 1, 1), **({"c": other} if other else {})}
    assert guard.allows(5, 3, 10, "bc") is allowed


def test_no_vote_is_cast_in_the_term_of_the_recovery_because_one_may_be_forgotten():
    guard = RollbackGuard()
    guard.detect(standing(), 0, 0)
    guard.caught_up(5)
    assert [guard.allows(term, 0, 0, "bc") for term in (4, 5, 6)] == [False, False, True]


def test_a_server_votes_only_while_it_hears_from_all_voters():
    server = rolled_back()
    assert not gets_vote(server)
    server.core.note_standing(peer("c"), standing())
    server.core.link_changed(peer("c"), connected=False)
    assert not gets_vote(server)
    server.core.note_standing(peer("c"), standing())
    server.core.link_changed(peer("c"), connected=True)
    assert gets_vote(server)


@pytest.mark.parametrize(("last_index", "campaigns"), [(BASE + 1, True), (BASE + 2, False)])
def test_a_server_campaigns_only_with_the_most_complete_log(last_index, campaigns):
    server = follower([2])
    for name in "bc":
        server.core.note_standing(peer(name), standing(last_index=last_index))
    assert bool(server.time_out()) is campaigns


def test_a_server_does_not_campaign_in_a_term_that_it_may_have_voted_in():
    server = follower([2])
    server.core.rollback.caught_up(3)
    assert server.time_out() == []


def test_only_a_server_that_went_back_takes_its_term_from_a_handshake():
    intact, damaged = follower([2]), rolled_back()
    for server in (intact, damaged):
        server.core.note_standing(peer("c"), standing(term=7, remembered=(0, 0)))
    assert (intact.core.term(), damaged.core.term()) == (2, 7)


@pytest.mark.parametrize(
    ("message", "is_done"),
    [
        (append(3, after=[2], entries=[2, 3], commit=3), True),
        (append(3, after=[2], entries=[2, 3], commit=2), False),
        (append(3, after=[2], entries=[2], commit=3), False),
    ],
)
def test_the_recovery_ends_with_a_commit_from_the_leaders_own_term(message, is_done):
    server = rolled_back()
    server.receive("b", message)
    assert server.core.rollback.is_recovering is not is_done


def test_the_recovery_ends_on_becoming_a_ready_leader():
    server = leader()
    server.core.rollback.is_recovering = True
    server.step()
    assert server.core.rollback.is_recovering
    server.acknowledge("b", 1)
    assert not server.core.rollback.is_recovering


def test_a_report_from_after_a_rollback_erases_nothing_that_a_peer_remembers():
    server = follower([1, 2], term=3, commit=1)
    assert server.core.durable() == (3, BASE + 1)
    for report in ((3, 7), (2, 9), (1, 1)):
        server.core.remember("c", report)
    assert server.core.standing_for("c") == wire.Standing(3, 2, BASE + 2, wire.Durable(3, 9))
    assert Server().core.standing_for("c").remembered == wire.Durable(0, 0)
