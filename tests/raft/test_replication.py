"""What a leader sends to each follower, when it commits, and how snapshots and reads complete."""

from unittest.mock import Mock

import pytest

from nomadpy.raft import messages as wire
from nomadpy.raft.membership_history import Add, AddLearner, Remove
from nomadpy.raft.replication import Progress, ReadQueue
from nomadpy.raft.storage.snapshots import SnapshotHeader
from tests.raft.test_rules import change, ready_leader, vote_request
from tests.support.raft_cores import BASE, Server, append, candidate, follower, leader, peer

HEARTBEAT_S = 0.3


def sent_to(name, sent):
    return [message for recipient, message in sent if recipient == name]


def ranges(messages):
    """Return the entry before each append, counted from BASE, and the number of its entries."""
    return [(message.prev_index - BASE, len(message.entries)) for message in messages]


def propose(server, count):
    """Propose commands that take 10 bytes in the log, and return what b is sent."""
    for _ in range(count):
        server.core.propose(b"123456789", Mock())
    return sent_to("b", server.step())


def take_snapshot(server):
    core = server.core
    index = core.applied_index()
    header = SnapshotHeader(index, core.journal.term_at(index), core.history.at(index))
    core.snapshots.write(header, core.state_machine.snapshot())
    core.snapshot_written(header)
    return header


def compacted_leader(**settings):
    """Return a leader whose log starts at its fourth entry, and its snapshot's header."""
    server = ready_leader(trailing_entries=1, **settings)
    propose(server, 4)
    server.acknowledge("b", 5)
    header = take_snapshot(server)
    assert server.core.journal.first_index == BASE + 4
    return server, header


def reject(server, wanted, sender="c"):
    return server.receive(sender, wire.AppendReply(3, 0, False, BASE + wanted))


def test_a_new_leader_assumes_nothing_and_probes_with_one_message():
    server = candidate([1, 2])
    [probe] = server.receive("b", wire.VoteReply(3))
    assert ranges([probe]) == [(2, 1)]
    assert [progress.match for progress in server.core.progress.values()] == [0, 0]
    assert propose(server, 1) == []
    assert ranges(server.acknowledge("b", 3)) == [(3, 1)]
    assert ranges(propose(server, 1) + propose(server, 1)) == [(4, 1), (5, 1)]


def test_a_reelected_leader_forgets_what_its_followers_had():
    server = ready_leader()
    server.receive("b", append(4, after=[3], entries=[4]))
    server.receive("b", wire.TimeoutNow(4))
    server.receive("b", wire.VoteReply(5))
    assert server.core.is_leader()
    assert [progress.match for progress in server.core.progress.values()] == [0, 0]


def test_a_heartbeat_lets_a_lost_probe_be_followed_by_another():
    server = leader()
    assert propose(server, 1) == []
    assert ranges(sent_to("b", server.step(HEARTBEAT_S))) == [(1, 0)]
    assert ranges(sent_to("b", server.step())) == [(1, 1)]


def test_an_idle_leader_sends_only_heartbeats_that_name_its_last_entry():
    server = ready_leader()
    for _ in range(2):
        assert ranges(sent_to("b", server.step(HEARTBEAT_S))) == [(1, 0)]
        assert server.step(0.01) == []


def test_a_new_member_is_probed_at_the_end_of_the_log():
    server = ready_leader()
    server.core.propose_change(AddLearner(peer("d")), Mock())
    sent = server.step() + server.step(HEARTBEAT_S)
    assert ranges(sent_to("d", sent)) == [(2, 0)]
    server.acknowledge("b", 2)
    change(server, Remove("d"))
    assert list(server.core.progress) == ["b", "c"]


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, [(1, 5)]),
        ({"max_batch": 2}, [(1, 2)]),
        ({"max_batch_bytes": 20}, [(1, 2)]),
        ({"max_batch_bytes": 21}, [(1, 3)]),
        ({"append_bytes": 20}, [(1, 2), (3, 2), (5, 1)]),
        ({"append_bytes": 21}, [(1, 3), (4, 2)]),
        ({"append_bytes": 10, "window_bytes": 20}, [(1, 1), (2, 1)]),
        ({"append_bytes": 10, "window_bytes": 21}, [(1, 1), (2, 1), (3, 1)]),
    ],
)
def test_batches_and_the_window_have_limits(settings, expected):
    server = ready_leader(**settings)
    assert ranges(propose(server, 5)) == expected
    assert server.core.more_to_do is (len(server.log) < 6)


def test_a_follower_that_is_behind_gets_one_batch_at_a_time():
    server = leader([1, 1, 1, 1], max_batch=2)
    assert ranges(reject(server, 1)) == [(0, 2)]
    assert ranges(server.acknowledge("c", 2)) == [(2, 2), (4, 1)]


def test_an_acknowledgment_frees_only_its_own_part_of_the_window():
    progress = Progress(1)
    progress.agreed(0)
    for index, size in ((1, 10), (2, 20), (3, 40)):
        progress.sent(index, size)
    progress.agreed(2)
    assert (progress.match, progress.next, progress.in_flight_bytes) == (2, 4, 40)
    progress.agreed(1)
    assert (progress.match, progress.next) == (2, 4)
    progress.agreed(7)
    assert (progress.match, progress.next, progress.in_flight_bytes) == (7, 8, 0)


@pytest.mark.parametrize(
    ("wanted", "match", "following"), [(8, 5, 8), (6, 5, 6), (4, 3, 4), (1, 0, 2), (99, 5, 11)]
)
def test_a_rejection_withdraws_what_the_follower_no_longer_has(wanted, match, following):
    progress = Progress(1)
    progress.agreed(5)
    progress.sent(10, 100)
    progress.refused(wanted, last_index=10)
    assert (progress.match, progress.next, progress.in_flight_bytes) == (match, following, 0)
    assert progress.may_send(1)
    progress.sent(following, 1)
    assert not progress.may_send(100)


def test_a_reconnected_follower_is_sent_what_may_have_been_lost():
    server = ready_leader()
    propose(server, 2)
    server.core.link_changed(peer("b"), connected=False)
    assert server.step() == []
    server.core.link_changed(peer("b"), connected=True)
    assert ranges(sent_to("b", server.step())) == [(1, 2)]
    server.core.link_changed(peer("z"), connected=True)
    unheard = Progress(7)
    unheard.reconnected()
    assert unheard.next == 7


def test_a_disconnected_follower_gets_nothing_and_cannot_take_over():
    server = ready_leader()
    server.is_connected = lambda name: name != "b"
    assert not server.core.hand_over("b")
    server.core.propose_nothing(None)
    assert [recipient for recipient, _ in server.step()] == ["c"]


def test_only_a_leader_hands_over_and_only_to_a_voter():
    server = ready_leader()
    change(server, AddLearner(peer("d")))
    for name in "bd":
        server.acknowledge(name, 2)
    assert not server.core.hand_over("d")
    assert server.receive("b", wire.TimeoutNow(3)) == []
    server.receive("b", wire.TermHint(4))
    assert not server.core.hand_over("b")
    assert Server(voters="bc").receive("b", wire.TimeoutNow(0)) == []


def test_a_server_outside_the_configuration_never_campaigns():
    server = Server(voters="bc")
    assert server.time_out() == []
    assert server.core.term() == 0


def test_a_leader_commits_nothing_that_is_not_on_its_own_disk():
    server = ready_leader()
    server.core.propose(b"x", Mock())
    server.core.tick()
    server.core.receive(peer("b"), wire.AppendReply(3, 0, True, BASE + 2))
    server.core.tick()
    assert server.committed == 1
    server.core.note_durable()
    server.step()
    assert server.committed == 2


def test_a_leader_is_announced_once_after_its_first_commit_and_withdrawn_when_deposed():
    unready = leader()
    unready.receive("b", wire.TermHint(4))
    assert unready.core.role_changes == []
    server = ready_leader()
    server.step()
    assert server.core.role_changes == [(True, 3)]
    server.core.holding_proposals = True
    assert propose(server, 1) == []
    server.receive("b", wire.TermHint(4))
    assert server.core.role_changes == [(True, 3), (False, 3)]
    assert not server.core.holding_proposals


def test_a_follower_rejects_proposals():
    server, completion = follower(), Mock()
    server.core.propose_nothing(None)
    server.core.propose(b"x", completion)
    server.step()
    assert (completion.call_args.args[2], server.log) == ("not-leader", [])


def test_a_denied_change_does_not_hold_up_the_next_proposal():
    server = leader()
    server.core.propose_change(Add(peer("d")), Mock())
    propose(server, 1)
    assert server.log == [3, 3]


def test_votes_are_denied_until_the_leader_has_been_silent_for_an_election_timeout():
    server = follower()
    request = wire.PreVoteRequest(3, BASE, 0, 1)
    for seconds, granted in ((0.5, False), (0.5, True)):
        server.now_s += seconds
        assert wire.PreVoteReply(2, granted, 1) in server.receive("c", request)
    assert wire.PreVoteReply(2, False, 1) in server.receive("c", wire.PreVoteRequest(2, BASE, 0, 1))


def test_each_election_needs_its_own_pre_vote_for_the_next_term():
    server = follower([2])
    [first] = sent_to("b", server.time_out())
    [second] = sent_to("b", server.time_out())
    assert (first.term, second.term) == (3, 3)
    assert server.receive("b", wire.PreVoteReply(2, True, first.attempt)) == []
    assert server.receive("b", wire.PreVoteReply(2, True, second.attempt)) == [vote_request(3, [2])]
    [third] = sent_to("b", server.time_out())
    assert (type(third), server.core.term()) == (wire.PreVoteRequest, 3)
    server.receive("b", wire.PreVoteReply(8, False, third.attempt))
    assert server.core.term() == 8


def test_contact_with_a_leader_cancels_a_pre_vote():
    server = follower()
    [request] = sent_to("b", server.time_out())
    server.receive("b", append(2))
    server.receive("c", wire.PreVoteReply(2, True, request.attempt))
    server.time_out()
    assert server.core.term() == 2


def test_replies_from_a_learner_do_not_keep_a_leader_in_office():
    server = ready_leader()
    change(server, AddLearner(peer("d")))
    for _ in range(50):
        server.step(HEARTBEAT_S)
        server.acknowledge("d", 2)
    assert not server.core.is_leader()


@pytest.mark.parametrize(
    ("reply", "can_wait"),
    [
        (wire.AppendReply(3, 0, True, BASE + 1), True),
        (wire.AppendReply(3, 0, False, BASE + 1), False),
        (wire.AppendReply(3, 0, True, BASE), False),
        (wire.AppendReply(4, 0, True, BASE + 1), False),
        (wire.TermHint(3), False),
    ],
)
def test_only_a_reply_that_changes_nothing_can_wait(reply, can_wait):
    server = ready_leader()
    assert server.core.can_wait(reply) is can_wait
    assert not leader().core.can_wait(reply)
    server.core.read_index(Mock())
    assert not server.core.can_wait(reply)


def test_a_read_waits_for_its_own_round_and_for_its_index_to_be_applied():
    queue, first, second = ReadQueue(), Mock(), Mock()
    assert not queue.start_round(5)
    for read, commit in ((first, 5), (second, 6)):
        queue.add(read)
        assert queue.start_round(commit)
    queue.finish(confirmed_round=0, applied_index=9)
    queue.finish(confirmed_round=2, applied_index=4)
    assert not first.mock_calls
    queue.finish(confirmed_round=1, applied_index=9)
    first.resolve.assert_called_once_with(5)
    assert not second.mock_calls
    queue.fail()
    second.refuse.assert_called_once()


@pytest.mark.parametrize("voters", ["a", "ab", "abc"])
def test_a_read_is_confirmed_by_a_new_round_unless_the_leader_is_alone(voters):
    server, read = (Server(voters="a") if voters == "a" else ready_leader(voters=voters)), Mock()
    server.step()
    server.core.read_index(read)
    rounds = [message.round for _, message in server.step()]
    assert rounds == [1] * (len(voters) - 1)
    assert read.resolve.called is (voters == "a")


@pytest.mark.parametrize(
    ("after", "entries", "index", "terms"),
    [
        ([], [1], 2, [2, 2]),
        ([], [1, 2], 2, [2, 2]),
        ([1], [2, 2, 3], 4, [2, 2, 3]),
        ([], [1, 2, 2, 3], 4, [2, 2, 3]),
        ([1, 2], [2, 3], 4, [2, 2, 3]),
    ],
)
def test_entries_that_a_snapshot_covers_are_skipped(after, entries, index, terms):
    server = follower([1, 2, 2], commit=3, trailing_entries=1)
    take_snapshot(server)
    reply = server.receive("b", append(3, after=after, entries=entries))
    assert reply == [wire.AppendReply(3, 0, True, BASE + index)]
    assert [term for _, _, term in server.core.journal.entries] == terms


@pytest.mark.parametrize(("wanted", "kind"), [(4, wire.SnapshotChunk), (5, wire.AppendEntries)])
def test_a_snapshot_is_sent_only_if_the_preceding_entry_is_gone(wanted, kind):
    server, _ = compacted_leader()
    assert [type(message) for message in reject(server, wanted)] == [kind]


@pytest.mark.parametrize("spare_bytes", [-1, 0, 1])
def test_only_the_final_chunk_is_marked_as_last(spare_bytes):
    sample, header = compacted_leader()
    size = sample.core.snapshots.size(header)
    server, _ = compacted_leader(snapshot_chunk_bytes=size + spare_bytes)
    expected = [(size - 1, False), (1, True)] if spare_bytes < 0 else [(size, True)]
    assert [(len(part.data), part.last) for part in reject(server, 1)] == expected
    assert sent_to("c", server.step()) == []
    [heartbeat] = sent_to("c", server.step(HEARTBEAT_S))
    assert (heartbeat.offset, heartbeat.data, heartbeat.last) == (size, b"", False)


def test_a_transfer_has_a_window_and_rewinds_once_for_each_loss():
    server, header = compacted_leader(snapshot_chunk_bytes=4)
    chunks = reject(server, 1)
    assert [part.offset for part in chunks] == list(range(0, 32, 4))

    def reply(attempt, ok, offset, index=header.index):
        message = wire.SnapshotReply(3, 0, index, attempt, ok, offset)
        return [part.offset for part in server.receive("c", message) if part.data]

    attempt = chunks[0].attempt
    assert reply(attempt, True, 8, index=1) == []
    assert reply(attempt, True, 8) == [32, 36]
    assert reply(attempt, False, 12) == list(range(12, 44, 4))
    assert reply(attempt, False, 12) == []


def test_a_transfer_starts_over_only_if_its_snapshot_was_deleted():
    server, header = compacted_leader(snapshot_chunk_bytes=4)
    reject(server, 1)
    for count, expected in ((6, header.index), (7, BASE + 7)):
        propose(server, 1)
        server.acknowledge("b", count)
        take_snapshot(server)
        assert {part.index for part in sent_to("c", server.step(HEARTBEAT_S))} == {expected}


def test_chunks_of_another_snapshot_replace_those_that_were_received():
    server = follower()

    def offset_after(count, offset):
        message = wire.SnapshotChunk(2, 0, 0, BASE + count, 2, 0, offset, b"data", False)
        [reply] = server.receive("b", message)
        return reply.ok, reply.offset

    assert [offset_after(5, 0), offset_after(5, 4)] == [(True, 4), (True, 8)]
    assert [offset_after(6, 8), offset_after(6, 0)] == [(False, 0), (True, 4)]


@pytest.mark.parametrize(
    ("server_with", "is_installed"),
    [(lambda: follower([2]), True), (lambda: follower([3] * 6, term=3), False), (leader, False)],
)
def test_m7_a_snapshot_replaces_only_a_followers_log_that_lacks_it(server_with, is_installed):
    source, header = compacted_leader()
    [whole] = reject(source, 1)
    server = server_with()
    core = server.core
    core.receiver = core.snapshots.receiver(header.index, header.term)
    core.receiver.take(0, whole.data, last=True)
    core.snapshots.sync(core.receiver)
    assert core.install(header, peer("b")) is is_installed
    accepted = [m.index for m in sent_to("b", server.step()) if type(m) is wire.AppendReply]
    assert accepted == ([header.index] if is_installed else [])
    assert len(core.state_machine.values) == (4 if is_installed else 0)
