"""The schedule of overlapping operations, and the verdicts on their outcomes."""

import contextlib
import threading
from unittest import mock

import pytest
from jepsen_style.fixtures.managed_cluster import CommandError, ManagedCluster
from jepsen_style.fixtures.ssh import Ssh
from jepsen_style.nemesis.combined import Strikes
from jepsen_style.nemesis.host_procedures import Replace
from jepsen_style.nemesis.pairs import FIRST_PAIRS, PAIRS, PROCEDURES, Pair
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


def test_the_seed_orders_all_pairs_after_the_first_ones():
    assert scheduled(1) == scheduled(1) != scheduled(2)
    early = ("replica", "cluster-backup", "cluster-reboot", "replace")
    combinations = {frozenset((a, b)) for a in early for b in PROCEDURES} - {frozenset(["replace"])}
    for names in map(scheduled, range(3)):
        assert tuple(names[: len(FIRST_PAIRS)]) == FIRST_PAIRS
        assert {frozenset(PAIRS[name]) for name in names[:49]} >= combinations
        assert set(names[: len(PAIRS)]) == set(PAIRS)


def test_pairs_that_are_requested_by_name_run_in_that_order():
    names = ["pair-move-during-replica", "pair-deploy-during-drain", "pair-replace-during-move"]
    options = Options(workload="stack", nemeses=names, requested=names, time_limit_s=60)
    assert [step.nemesis for step in steps_of(options)][:3] == names


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize(("copied_s", "losses"), [(60.5, [(60 * 10**9, 70 * 10**9)]), (61, [])])
def test_a_replacement_excuses_no_write_that_the_replica_had(copied_s, losses, is_interrupted):
    output = "Recovering the volume default/ledger on agent-2. Writes made after 1970-01-01 00:01:00 UTC (1 minute ago) are lost."
    ssh = mock.Mock(Ssh, **{"cli.return_value": output})
    ssh.cli.side_effect = CommandError("interrupted", output) if is_interrupted else None
    stack = mock.Mock(StackLedger, losses=[])
    stack.replication.return_value = {"Time": int(copied_s * 10**9)}
    cluster = mock.Mock(
        ManagedCluster,
        workload=stack,
        names=["server"],
        hosts=mock.MagicMock(),
        fixtures={"ssh": ssh},
    )
    replace = Replace(cluster, mock.Mock())
    replace.prepare()
    replace._destroyed_ns = 70 * 10**9
    error = "ignored a newer replica" if not losses else "interrupted" * is_interrupted
    with pytest.raises(RuntimeError, match=error) if error else contextlib.nullcontext():
        replace.run(mock.Mock())
    assert stack.losses == losses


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
