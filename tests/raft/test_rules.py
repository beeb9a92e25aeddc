"""The rules of the Raft paper (by section) and of raft/core.py (M1 to M8), each with single messages."""

from unittest.mock import Mock

import pytest

from nomadpy.raft import messages as wire
from nomadpy.raft.membership_history import Add, AddLearner, Remove
from nomadpy.raft.storage.journal import SafetyError
from tests.support.raft_cores import BASE, append, candidate, follower, leader, peer

ROLES = pytest.mark.parametrize("role", [follower, candidate, leader])


def chunk(term, count, snapshot_term):
    return wire.SnapshotChunk(term, 0, 0, BASE + count, snapshot_term, 0, 0, b"", False)


def vote_request(term, log, *, transfer=False):
    return wire.VoteRequest(term, BASE + len(log), log[-1] if log else 0, transfer)


def ready_leader(**options):
    server = leader(**options)
    for voter in server.core.members():
        server.acknowledge(voter.id, 1)
    return server


def change(server, membership):
    """Propose a change, and return a list that gets its outcome."""
    outcomes = []
    server.core.propose_change(
        membership, lambda _index, _result, outcome: outcomes.append(outcome)
    )
    server.step()
    return outcomes


@ROLES
@pytest.mark.parametrize(
    "message",
    [
        append(9),
        chunk(9, 5, 9),
        wire.AppendReply(9, 0, False, 2),
        wire.TermHint(9),
        vote_request(9, [], transfer=True),
    ],
)
def test_5_1_a_higher_term_makes_any_server_a_follower(role, message):
    server = role()
    server.receive("c", message)
    assert (server.core.term(), server.core.is_leader()) == (9, False)


@ROLES
@pytest.mark.parametrize("message", [append(1, entries=[1], commit=1), chunk(1, 5, 1)])
def test_5_1_and_m3_a_stale_leader_changes_nothing_and_learns_the_term(role, message):
    server = role()
    before = server.log
    assert server.receive("c", message) == [wire.TermHint(server.core.term())]
    assert (server.log, server.committed) == (before, 0)


def test_5_2_a_server_votes_once_in_a_term():
    server = follower()
    assert server.receive("b", vote_request(3, [], transfer=True)) == [wire.VoteReply(3)]
    assert server.receive("c", vote_request(3, [], transfer=True)) == []
    assert server.receive("c", vote_request(2, [], transfer=True)) == []
    assert server.receive("c", vote_request(4, [], transfer=True)) == [wire.VoteReply(4)]
    assert candidate().receive("c", vote_request(3, [], transfer=True)) == []


@pytest.mark.parametrize(
    ("voters", "votes", "wins"),
    [
        ("abc", "b3", True),
        ("abc", "b2", False),
        ("abc", "z3", False),
        ("abcd", "b3", False),
        ("abcde", "b3 b3", False),
        ("abcde", "b3 c3", True),
    ],
)
def test_5_2_and_m5_a_candidate_needs_this_terms_votes_from_a_majority(voters, votes, wins):
    server = candidate(voters=voters)
    for voter, term in votes.split():
        server.receive(voter, wire.VoteReply(int(term)))
    assert server.core.is_leader() == wins


def test_m5_a_vote_still_counts_once_after_the_candidate_times_out():
    # A pre-vote does not raise the term, so the election is still open.
    server = candidate(voters="abcde")
    server.receive("b", wire.VoteReply(3))
    server.time_out()
    server.receive("b", wire.VoteReply(3))
    assert (server.core.term(), server.core.is_leader()) == (3, False)
    server.receive("c", wire.VoteReply(3))
    assert (server.core.term(), server.core.is_leader()) == (3, True)


def test_5_2_each_election_counts_its_own_votes():
    server = candidate(voters="abcde")
    server.receive("b", wire.VoteReply(3))
    for voter, request in server.time_out()[:2]:
        server.receive(voter, wire.PreVoteReply(3, True, request.attempt))
    for voter, term in (("c", 4), ("d", 3), ("c", 3), ("c", 4)):
        server.receive(voter, wire.VoteReply(term))
    assert (server.core.term(), server.core.is_leader()) == (4, False)
    server.receive("b", wire.VoteReply(4))
    assert server.core.is_leader()


def test_5_2_a_candidate_yields_to_a_leader_of_its_term():
    server = candidate()
    server.receive("b", append(3))
    server.receive("c", wire.VoteReply(3))
    assert server.core.leader_peer() == peer("b")


APPENDS = {
    # The follower has the terms 1, 2, 2. Each row: the message, then the reply's ok and index, the log, and the commit.
    "a gap": (append(3, after=[1, 2, 2, 3], entries=[3], commit=4), False, 4, [1, 2, 2], 0),
    "a mismatch": (append(3, after=[1, 3, 3], entries=[3], commit=4), False, 2, [1, 2, 2], 0),
    "new entries": (append(3, after=[1, 2, 2], entries=[3], commit=2), True, 4, [1, 2, 2, 3], 2),
    "an overlap": (append(3, after=[1], entries=[2, 2, 3]), True, 4, [1, 2, 2, 3], 0),
    "a conflict": (append(3, after=[1], entries=[3], commit=5), True, 2, [1, 3], 2),
    "a late duplicate": (append(2, entries=[1]), True, 1, [1, 2, 2], 0),
    "a heartbeat before a stale tail": (append(3, after=[1], commit=3), True, 1, [1, 2, 2], 1),
    "a short batch before a stale tail": (append(3, entries=[1], commit=3), True, 1, [1, 2, 2], 1),
}


@pytest.mark.parametrize("name", APPENDS)
def test_5_3_and_m2_a_follower_keeps_and_commits_only_what_matches(name):
    message, ok, index, log, committed = APPENDS[name]
    server = follower([1, 2, 2])
    assert server.receive("b", message) == [wire.AppendReply(message.term, 0, ok, BASE + index)]
    assert (server.log, server.committed) == (log, committed)
    assert len(server.core.state_machine.values) == committed


def test_5_3_the_commit_index_never_decreases():
    server = follower([1, 2], commit=2)
    server.receive("c", append(3, after=[1], commit=1))
    assert server.committed == 2


def test_5_3_a_leader_retries_from_where_the_follower_asks():
    server = leader([1, 2])
    [retry] = server.receive("c", wire.AppendReply(3, 0, False, BASE + 2))
    assert (retry.prev_index, retry.prev_term) == (BASE + 1, 1)
    assert [term for term, _ in retry.entries] == [2, 3]


@pytest.mark.parametrize(
    ("voters", "replies", "committed"),
    [
        ("abc", "", 0),
        ("abc", "b", 1),
        ("abc", "z", 0),
        ("abcd", "b", 0),
        ("abcde", "bb", 0),
        ("abcde", "bc", 1),
    ],
)
def test_5_3_and_m1_an_entry_commits_on_a_majority_of_the_members(voters, replies, committed):
    server = leader(voters=voters)
    for sender in replies:
        server.acknowledge(sender, 1)
    assert server.committed == committed


@pytest.mark.parametrize(
    ("log", "granted"),
    [([1, 2], True), ([1, 2, 2], True), ([3], True), ([2], False), ([1, 1, 1], False), ([], False)],
)
def test_5_4_1_only_a_complete_log_gets_votes_and_pre_votes(log, granted):
    server = follower([1, 2])
    server.time_out()
    request = vote_request(4, log)
    pre_vote = wire.PreVoteRequest(4, request.last_index, request.last_term, 7)
    assert server.receive("c", pre_vote) == [wire.PreVoteReply(2, granted, 7)]
    assert server.receive("c", request) == ([wire.VoteReply(4)] if granted else [])


def test_5_4_2_an_earlier_terms_entry_commits_only_with_one_of_the_current_term():
    server = leader([1, 2])
    server.acknowledge("b", 2)
    assert server.committed == 0
    server.acknowledge("b", 3)
    assert server.committed == 3


@pytest.mark.parametrize(
    "reply",
    [
        wire.AppendReply(2, 0, True, BASE + 1),
        wire.AppendReply(3, 0, True, BASE + 2),
        wire.AppendReply(3, 0, False, BASE + 2),
    ],
    ids=["an earlier term", "beyond the log", "a rejection"],
)
def test_m4_only_an_acknowledgment_from_this_term_counts(reply):
    server = leader()
    server.receive("b", reply)
    assert (server.committed, server.core.is_leader()) == (0, True)


def test_8_and_m4_a_read_needs_a_majoritys_reply_to_a_later_round():
    server, read = ready_leader(voters="abcde"), Mock()
    server.core.read_index(read)
    server.step()
    server.acknowledge("b", 1, round=1)
    server.acknowledge("c", 1, round=0)
    server.acknowledge("d", 1, round=1, term=2)
    assert not read.mock_calls
    server.acknowledge("e", 1, round=1)
    read.resolve.assert_called_once_with(BASE + 1)


@pytest.mark.parametrize("role", [follower, leader, ready_leader])
def test_8_only_a_leader_that_has_committed_in_its_term_and_stays_serves_reads(role):
    server, read = role(), Mock()
    server.core.read_index(read)
    if role is ready_leader:
        server.receive("b", wire.TermHint(4))
    assert [call[0] for call in read.mock_calls] == ["refuse"]


def test_a_proposal_that_another_leader_overwrites_is_not_reported_as_done():
    server, completion = ready_leader(), Mock()
    server.core.propose(b"mine", completion)
    server.step()
    server.receive("b", append(4, after=[3], entries=[4], commit=2))
    assert completion.call_args.args[2] == "replaced"


def test_m1_a_stranger_cannot_raise_the_term_but_can_lead():
    server = follower()
    server.receive("z", wire.TermHint(9))
    assert server.receive("z", append(3, entries=[3], round=5)) == [
        wire.AppendReply(3, 5, True, BASE + 1)
    ]


@pytest.mark.parametrize("role", [follower, leader])
def test_m5_a_live_leader_is_not_deposed_by_a_candidate(role):
    server = role()
    term = server.core.term()
    assert server.receive("c", vote_request(9, [9])) == []
    assert server.receive("c", wire.PreVoteRequest(9, 9, 9, 1)) == [
        wire.PreVoteReply(term, False, 1)
    ]


def test_m5_the_term_rises_only_after_a_majority_has_granted_this_pre_vote():
    server = follower(voters="abcde")
    attempt = server.time_out()[0][1].attempt
    for voter, granted, answered in (
        ("b", True, attempt),
        ("b", True, attempt),
        ("c", False, attempt),
        ("d", True, attempt - 1),
    ):
        server.receive(voter, wire.PreVoteReply(2, granted, answered))
    assert server.core.term() == 2
    assert server.receive("e", wire.PreVoteReply(2, True, attempt)) == [vote_request(3, [])]


def test_a_leader_that_hears_from_no_majority_steps_down():
    server = ready_leader()
    for _ in range(5):
        server.time_out()
    assert not server.core.is_leader()


def test_leadership_passes_only_to_a_voter_that_has_the_whole_log():
    server = leader()
    server.acknowledge("b", 1)
    assert [server.core.hand_over(name) for name in "bcz"] == [True, False, False]
    assert follower().receive("b", wire.TimeoutNow(2)) == [vote_request(3, [], transfer=True)]
    assert follower().receive("b", wire.TimeoutNow(1)) == []


@pytest.mark.parametrize("message", [append(3, after=[1], entries=[3]), append(3, after=[1, 3])])
def test_m6_a_conflict_with_a_committed_entry_stops_the_server(message):
    with pytest.raises(SafetyError):
        follower([1, 2], commit=2).receive("c", message)


def test_a_second_leader_in_one_term_stops_the_server():
    with pytest.raises(SafetyError):
        leader().receive("b", append(3))


@pytest.mark.parametrize(
    ("count", "term", "is_needed"), [(1, 1, False), (2, 2, False), (2, 3, True), (4, 2, True)]
)
def test_7_and_m7_a_snapshot_is_taken_only_if_the_log_lacks_its_last_entry(count, term, is_needed):
    server = follower([1, 2, 2], commit=1)
    [reply] = server.receive("b", chunk(3, count, term))
    assert (type(reply), reply.index) == (
        wire.SnapshotReply if is_needed else wire.AppendReply,
        BASE + count,
    )
    assert server.log == [1, 2, 2]


def test_m8_membership_changes_one_at_a_time_and_after_the_leaders_first_commit():
    server = leader()
    assert change(server, Add(peer("d"))) == ["denied"]
    server.acknowledge("b", 1)
    added = change(server, Add(peer("d")))
    server.acknowledge("b", 2)
    # The new configuration applies at once, so two of four are not enough.
    assert (added, change(server, Remove("c"))) == ([], ["denied"])
    server.acknowledge("d", 2)
    assert (added, change(server, Remove("c"))) == (["done"], [])


def test_m8_a_learner_does_not_count():
    server = ready_leader()
    change(server, AddLearner(peer("d")))
    server.acknowledge("d", 2)
    assert (server.committed, server.core.hand_over("d")) == (1, False)


def test_m8_a_configuration_that_is_overwritten_no_longer_applies():
    server = ready_leader()
    change(server, Remove("c"))
    server.receive("c", append(4, after=[3], entries=[4]))
    assert server.core.members() == [peer("b"), peer("c")]
