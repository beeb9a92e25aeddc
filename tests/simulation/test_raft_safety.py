"""Raft safety under crashes, power cuts, partitions and bad disks, with controls that each break one rule.

tests/support/selection.py chooses the seeds. Replay a failure with
`NOMADPY_FIRST_SEED=<seed> NOMADPY_SEEDS=1 pytest tests/simulation/test_raft_safety.py`,
and add its seed to FAILED once it is fixed.
"""

import asyncio
import hashlib
import os
import subprocess
import sys
from collections import Counter

import pytest

from nomadpy.raft.messages import VoteReply, VoteRequest
from nomadpy.raft.replication import Waiter
from nomadpy.raft.storage.snapshots import SnapshotHeader
from nomadpy.simulator.loop import run
from tests.support import selection
from tests.support.simulation.raft_world import (
    BrokenPromiseError,
    WatchedCore,
    WatchedNode,
    World,
    simulate,
)

FAILED: tuple[int, ...] = ()
SELECTED_SEEDS = selection.seeds(40 if selection.LONG else 16, failed=FAILED)
SEEDS = len(SELECTED_SEEDS)


def simulate_many(**options: object) -> Counter[str]:
    total: Counter[str] = Counter()
    for seed in SELECTED_SEEDS:
        total += simulate(seed, **options).stats
    return total


@pytest.mark.seeded
def test_three_servers_are_safe_under_faults() -> None:
    total = simulate_many()
    if SEEDS >= 16:
        # A quiet run proves nothing: the faults must have happened, and work must have been done in spite of them. The limits are
        # far below what seeds do on average, since any of them may be chosen.
        assert total["acked"] > 40 * SEEDS
        assert total["reads"] > 3 * SEEDS
        assert total["elections"] > 5 * SEEDS
        assert total["power cuts"] > 5 * SEEDS
        assert total["crashes at sync"] > SEEDS
        assert total["snapshots installed"] > 0


@pytest.mark.seeded
def test_five_servers_are_safe_during_membership_changes() -> None:
    total = simulate_many(spare=2)
    if SEEDS >= 16:
        assert total["added"] > 0
    if SEEDS >= 40:
        assert total["removed"] > 0


@pytest.mark.seeded
def test_single_server_is_safe() -> None:
    for seed in SELECTED_SEEDS[: max(1, SEEDS // 4)]:
        simulate(seed, servers=1, seconds=15)


def fingerprint(seed: int) -> str:
    world = simulate(seed, spare=2, seconds=8)
    facts = (world.trace, sorted(world.applied.items()), sorted(world.stats.items()))
    return hashlib.sha256(repr((facts, world.net.bytes_sent)).encode()).hexdigest()


def test_run_is_deterministic_across_hash_seeds() -> None:
    local = [fingerprint(seed) for seed in (3, 4)]
    code = "import test_raft_safety as t; print(t.fingerprint(3), t.fingerprint(4))"
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": ":".join(sys.path)}
        output = subprocess.run(
            [sys.executable, "-c", code],
            cwd=os.path.dirname(__file__),
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        assert output.split() == local


# ---- controls: each breaks one rule, and the checks above must notice


class AlwaysTruncates(WatchedCore):
    """PySyncObj's behavior (rule M2 off): truncate after the previous entry, even without a conflict."""

    def _first_difference(self, prev_index: int, entries: list[tuple[int, bytes]]) -> int | None:
        return prev_index + 1 if entries or self.journal.last_index > prev_index else None


class AlwaysTruncatesNode(WatchedNode):
    core_class = AlwaysTruncates


class PromisesBeforeSync(WatchedNode):
    """Acknowledges and votes before syncing to disk."""

    async def persist_and_promise(self, installed: SnapshotHeader | None) -> None:
        self.transport.flush_late()
        await super().persist_and_promise(installed)


class ReadsWithoutQuorum(WatchedCore):
    """Serves linearizable reads without confirming leadership."""

    def read_index(self, waiter: Waiter) -> None:
        if self.is_ready_leader():
            waiter.resolve(self.commit_index())
        else:
            waiter.refuse()


class ReadsWithoutQuorumNode(WatchedNode):
    core_class = ReadsWithoutQuorum


class ForgetsItsVote(WatchedCore):
    """The term survives a restart, the vote does not."""

    def __init__(self, **parts: object) -> None:
        parts["journal"].vote = None  # type: ignore[attr-defined]
        super().__init__(**parts)  # type: ignore[arg-type]


class ForgetsItsVoteNode(WatchedNode):
    core_class = ForgetsItsVote


def caught(limit: int, *, first: int = 0, **options: object) -> str:
    """Return the first violation in `limit` seeds starting at `first`, or ""."""
    for seed in (*range(first, limit), *range(first)):
        try:
            simulate(seed, **options)
        except BrokenPromiseError as violation:
            return str(violation)
    return ""


def test_control_a_disk_that_lies_about_sync_is_caught() -> None:
    assert caught(10, lying_disks=True)


def test_control_truncation_without_a_conflict_is_caught() -> None:
    assert "cut off" in caught(60, first=6, node_class=AlwaysTruncatesNode)


def test_control_acks_before_sync_are_caught_by_the_order_check() -> None:
    assert "before they are on disk" in caught(3, node_class=PromisesBeforeSync)


def test_control_acks_before_sync_are_caught_by_their_effects() -> None:
    assert caught(60, node_class=PromisesBeforeSync, check_order=False, sync_crashes=0.1)


async def request_two_votes_in_one_term(world: World) -> None:
    """s0 votes for s1, immediately loses power, then gets a vote request from s2 in the same term."""
    voter = world.servers["s0"]
    world.start(voter)
    assert voter.node is not None
    term = 7
    for number, candidate in enumerate(("s1", "s2")):
        peer = world.servers[candidate].peer
        sent = []
        send = voter.node.core.outbox.send

        def record(target, message, send=send, sent=sent) -> None:  # type: ignore[no-untyped-def]
            sent.append((target, message))
            send(target, message)

        voter.node.core.outbox.send = record  # type: ignore[method-assign]
        await asyncio.sleep(0.1)
        voter.node._post(
            lambda peer=peer: voter.node.core.receive(  # type: ignore[misc,union-attr]
                peer, VoteRequest(term, last_index=50, last_term=3, transfer=True)
            )
        )
        await asyncio.sleep(0.1)
        granted = ("s1", VoteReply(term)) in sent or ("s2", VoteReply(term)) in sent
        assert granted == (number == 0)
        if number == 0:
            world.stop(voter, power=True)
            await asyncio.sleep(0.5)
            world.start(voter)


def run_double_vote(node_class: type[WatchedNode]) -> None:
    async def main() -> None:
        world = World(1, faults=False, node_class=node_class)
        try:
            await request_two_votes_in_one_term(world)
            if world.violations:
                raise BrokenPromiseError(world.violations[0])
        finally:
            await world.close()

    run(main)


def test_control_unconfirmed_reads_are_caught() -> None:
    assert "misses write" in caught(150, first=74, node_class=ReadsWithoutQuorumNode)


def test_a_vote_outlives_a_power_cut() -> None:
    run_double_vote(WatchedNode)


def test_control_a_forgotten_vote_is_caught() -> None:
    with pytest.raises((BrokenPromiseError, AssertionError)):
        run_double_vote(ForgetsItsVoteNode)


@pytest.mark.parametrize("seed", range(3))
def test_fault_free_run_has_one_leader_and_loses_nothing(seed: int) -> None:
    stats = simulate(seed, faults=False, seconds=10).stats
    assert stats["not-leader"] <= 40  # transfers only
    assert stats["acked"] > 150
