"""The schedule of overlapping operations, and the verdicts on their outcomes."""

import threading
from unittest import mock

import pytest
from jepsen_style.fixtures.managed_cluster import ManagedCluster
from jepsen_style.nemesis.combined import Strikes
from jepsen_style.nemesis.pairs import FIRST_PAIRS, PAIRS, Pair
from jepsen_style.nemesis.procedures import Backup, Move
from jepsen_style.runner import Options, steps_of
from jepsen_style.workload.stack import StackLedger

from nomadpy.faults.schedule import Step

BUSY = "a backup of the volume is in progress"


def scheduled(seed):
    options = Options(
        workload="stack", nemeses=list(PAIRS), requested=["pair"], time_limit_s=3600, seed=seed
    )
    return [step.nemesis for step in steps_of(options)]


def test_the_seed_orders_all_pairs_after_the_first_four():
    assert scheduled(1) == scheduled(1) != scheduled(2)
    for names in map(scheduled, range(5)):
        assert set(names[:4]) == set(FIRST_PAIRS)
        assert set(names[: len(PAIRS)]) == set(PAIRS)


@pytest.mark.parametrize(
    ("errors", "does_move", "web_tag", "failure"),
    [
        ([], True, 1, ""),
        ([BUSY], True, 1, ""),
        ([BUSY, BUSY], True, 1, f"the repeated move: {BUSY}"),
        (["connection refused"], True, 1, "move: connection refused"),
        ([], False, 1, "the volume is still on old"),
        ([], True, 2, "a mix of releases"),
    ],
)
def test_a_failed_pair_is_recorded_and_the_run_continues(
    monkeypatch, errors, does_move, web_tag, failure
):
    stack = mock.Mock(StackLedger, tags=iter(range(9)))
    stack.database_node.return_value = "old"
    stack.submitted_tags.return_value = {"db": 1, "web": web_tag}
    cluster = mock.Mock(ManagedCluster, workload=stack, names=["server"], all_names=[])
    cluster.request.return_value = []
    is_moving, remaining = threading.Event(), list(errors)

    def back_up(*_):
        assert is_moving.wait(30), "the procedures did not overlap"

    def move(*_):
        is_moving.set()
        if remaining:
            raise RuntimeError(remaining.pop(0))
        stack.database_node.return_value = "new" if does_move else "old"

    monkeypatch.setattr(Backup, "lead_s", 0)
    monkeypatch.setattr(Backup, "_perform", back_up)
    monkeypatch.setattr(Backup, "verify", mock.Mock())
    monkeypatch.setattr(Move, "_perform", move)
    nemeses = {"pair": Pair(cluster, mock.Mock(), ("backup", "move")), "next": mock.Mock()}
    events = []
    strikes = Strikes(1, nemeses.get, int, lambda what, _, text, _at: events.append((what, text)))
    strikes.run([Step("pair", 0, 1, "a"), Step("next", 2, 3, "b")], lambda _: True)
    reported = [failure in text for what, text in events if what == "unverified"]
    assert reported == ([True] if failure else [])
    nemeses["next"].begin.assert_called_once()
