"""Which servers autopilot admits, promotes, moves and removes. Server a leads, and a name is also an ID and an address."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.models.cluster.operator import AutopilotConfiguration
from nomadpy.raft.config import PeerSpec
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.cluster.peers.autopilot import Autopilot

LAST_INDEX = 1000


class Cluster:
    """Stands in for the leader's Raft node and member list. Changes are recorded, but do not take effect."""

    is_leader, last_index = True, LAST_INDEX

    def __init__(self, voters, learners="", *, dead="", **settings):
        self.now_s, self.changes, self.failing, self.removed = 100.0, [], "", []
        self.votes = {name: name in voters for name in voters + learners}
        self.members, self.owners, self.positions = {}, {}, {}
        for name in self.votes:
            self.hear(name, alive=name not in dead)
        config = AutopilotConfiguration(**{"cleanup_dead_servers": True} | settings)
        core = Mock(raft=self, settings=Mock(id="a"), clock=Mock(monotonic=lambda: self.now_s))
        core.snapshot().autopilot_config.return_value = config
        members = Mock(by_id=self.members.get, all=self.members.values, answering=self.owners.copy)
        self.formats = Mock(step=AsyncMock(return_value=False))
        self.formats.too_old = lambda hello: "too old" if hello.id == "o" else ""
        self.autopilot = Autopilot(core, members, self.formats)

    def hear(self, name, *, alive=True, address=None):
        hello = SimpleNamespace(id=name, name=name, rpc=address or name)
        self.members[name] = SimpleNamespace(status="alive" if alive else "failed", hello=hello)

    def peers(self):
        return [(PeerSpec(name, name, name), votes) for name, votes in self.votes.items()]

    def progress(self, name):
        return self.positions.get(name, (LAST_INDEX, 0.0))

    async def add_server(self, peer):
        self._record("voter", peer.id)

    async def add_learner(self, peer):
        self._record("learner", peer.id)
        self.votes[peer.id] = False

    async def remove_server(self, name, *, final):
        self._record("ban" if final else "remove", name)

    def _record(self, change, name):
        if name in self.failing:
            raise ConflictError("another change is in progress")
        self.changes.append(f"{change} {name}")

    async def changes_after(self, seconds):
        self.autopilot.refresh()
        self.now_s += seconds
        await self.autopilot.step()
        return self.changes


@pytest.mark.parametrize(
    ("voters", "dead", "stays"),
    [
        ("abc", "", True),
        ("abc", "c", True),
        ("abc", "b", False),
        ("abcd", "b", True),
        ("abcde", "bd", False),
        ("ac", "c", True),
    ],
)
def test_a_majority_must_remain_among_the_other_voters(voters, dead, stays):
    assert Cluster(voters, "xy", dead=dead).autopilot.majority_stays_without("c") is stays


@pytest.mark.parametrize(
    ("position", "is_healthy"),
    [((750, 4.9), True), ((749, 0), False), ((1000, 5), False), (None, False)],
)
def test_a_healthy_server_is_responsive_and_close_behind(position, is_healthy):
    cluster = Cluster("abc", dead="c", max_trailing_logs=0)
    cluster.positions = {"a": None, "b": position}
    cluster.autopilot.refresh()
    cluster.now_s += 3
    healthy_s = [cluster.autopilot.healthy_for(name) for name in "abc"]
    assert healthy_s == [3, 3 if is_healthy else None, None]


async def test_a_server_that_rejoins_must_prove_itself_again():
    cluster = Cluster("abc", "d")
    await cluster.changes_after(9)
    del cluster.votes["d"]
    cluster.autopilot.refresh()
    cluster.votes["d"] = False
    assert await cluster.changes_after(9) == []


@pytest.mark.parametrize(
    ("voters", "learners", "options", "seconds", "promoted"),
    [
        ("abc", "d", {}, 9.9, ""),
        ("abc", "d", {}, 10, "d"),
        ("abc", "de", {"dead": "d"}, 10, "e"),
        ("abc", "de", {}, 1.4, ""),
        ("abc", "de", {}, 1.5, "de"),
        ("abc", "de", {"dead": "b"}, 9, ""),
        ("abc", "de", {"modify_index": 9}, 9, ""),
        ("abc", "de", {"server_stabilization_time": "20s"}, 19.9, ""),
        ("abc", "de", {"server_stabilization_time": "20s"}, 20, "de"),
    ],
)
async def test_a_learner_is_promoted_once_it_is_stable(
    voters, learners, options, seconds, promoted
):
    cluster = Cluster(voters, learners, **options)
    assert await cluster.changes_after(seconds) == [f"voter {name}" for name in promoted]


@pytest.mark.parametrize(
    ("position", "is_early"), [((990, 0.9), True), ((989, 0), False), ((990, 1), False)]
)
async def test_an_early_promotion_needs_every_server_to_be_current(position, is_early):
    cluster = Cluster("ab", "c")
    cluster.autopilot._index_at_last_step = 990
    cluster.positions = {"a": None, "b": position}
    assert bool(await cluster.changes_after(2)) is is_early


async def test_a_failed_promotion_is_not_followed_by_another_but_does_not_block_the_cleanup():
    cluster = Cluster("abc", "de", dead="c")
    cluster.failing = "d"
    assert await cluster.changes_after(60) == ["remove c"]


@pytest.mark.parametrize(
    ("voters", "learners", "options", "seconds", "changes"),
    [
        ("abc", "", {"dead": "c"}, 59.9, []),
        ("abc", "", {"dead": "c"}, 60, ["remove c"]),
        ("abc", "", {"dead": "c", "server_stabilization_time": "2m"}, 119, []),
        ("abc", "", {"dead": "c", "cleanup_dead_servers": False}, 600, []),
        ("abc", "", {"dead": "c", "min_quorum": 2}, 60, ["remove c"]),
        ("abc", "", {"dead": "c", "min_quorum": 3}, 60, []),
        ("abc", "", {"dead": "bc"}, 60, []),
        ("abc", "", {"dead": "a"}, 60, []),
        ("ab", "", {"dead": "b"}, 60, ["remove b"]),
        ("abcde", "", {"dead": "de"}, 60, ["remove d"]),
        ("abc", "d", {"dead": "bcd"}, 60, ["remove d"]),
        ("abc", "d", {"dead": "cd", "min_quorum": 3}, 60, ["remove d"]),
    ],
)
async def test_a_dead_server_is_removed_if_that_is_safe(
    voters, learners, options, seconds, changes
):
    assert await Cluster(voters, learners, **options).changes_after(seconds) == changes


@pytest.mark.parametrize(
    ("dead", "changes"), [("d", ["ban d"]), ("cd", ["ban d"]), ("bcd", []), ("", [])]
)
async def test_a_dead_server_whose_address_was_taken_over_is_removed_for_good(dead, changes):
    cluster = Cluster("abcd", dead=dead, cleanup_dead_servers=False, min_quorum=4)
    cluster.owners["d"] = "new"
    assert await cluster.changes_after(0) == changes


@pytest.mark.parametrize(
    ("name", "alive", "changes"),
    [("b", True, ["voter b"]), ("d", True, ["learner d"]), ("b", False, [])],
)
async def test_a_live_server_that_moves_keeps_its_role(name, alive, changes):
    cluster = Cluster("abc", "d")
    del cluster.members["c"]
    cluster.hear(name, alive=alive, address="elsewhere")
    assert await cluster.changes_after(0) == changes


async def test_only_new_live_and_current_servers_with_their_own_address_are_admitted():
    cluster = Cluster("abc")
    cluster.removed, cluster.failing = ["r"], "f"
    cluster.hear("d", alive=False)
    cluster.hear("e", address="b")
    for name in "rofxy":
        cluster.hear(name)
    assert await cluster.changes_after(0) == ["learner x", "learner y"]


async def test_a_step_makes_one_kind_of_change():
    cluster = Cluster("abc", "d", dead="c")
    cluster.hear("x")
    cluster.formats.step.return_value = True
    assert await cluster.changes_after(60) == []
    cluster.formats.step.return_value = False
    assert await cluster.changes_after(0) == ["voter d"]
    cluster.votes["d"] = True
    assert await cluster.changes_after(0) == ["voter d", "remove c"]
