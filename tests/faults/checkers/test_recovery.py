"""Write outages are attributed to the faults that caused them."""

import pytest
from jepsen_style.checkers.recovery import UNHEALED, by_nemesis, check_recovery, outages

from nomadpy.faults.history import NEMESIS, OBSERVER, Op
from tests.support.faults.histories import MS, call, event, history


def test_an_outage_starts_with_its_fault_and_ends_with_the_next_write() -> None:
    def write_ops(at: int, phase: str = "safety") -> list[Op]:
        return call(1, at - 1, at, "cas", key="x", cas=0, value=str(at), version=at, phase=phase)

    def leader_report(at: int, leader: str) -> list[Op]:
        return [
            Op(time=at * MS, type="info", process=OBSERVER, f="leader", node="n1", value=leader)
        ]

    ops = history(
        write_ops(900),
        event(1000, "start", "kill-leader"),
        leader_report(1100, "?"),
        # A write that was already in flight does not end the outage.
        write_ops(1010),
        write_ops(3000),
        event(4000, "stop", "kill-leader"),
        leader_report(5000, "n1"),
        write_ops(5200),
        write_ops(7900),
        event(8000, "start", "pause-leader"),
        write_ops(8001),
        write_ops(9900),
        event(9950, "stop", "pause-leader"),
        event(10_000, "heal"),
        write_ops(14_000, phase="liveness"),
    )
    kill, pause = outages(ops)
    assert kill.silence_ns == 2700 * MS
    assert (kill.up_ns, kill.after_up_ns) == (5000 * MS, 200 * MS)
    assert pause.silence_ns == 1899 * MS
    assert pause.up_ns == 0
    [summary] = [r for r in by_nemesis([kill]) if r.nemesis == "kill-leader"]
    assert summary.promised == "at most 3 s: met"


@pytest.mark.parametrize(
    ("every_ms", "outage_ms", "verdict"),
    [
        (100, 2000, "met"),
        (100, 4000, "NOT met"),
        (8000, 2000, "inconclusive, because workers idle for 8 s"),
        (8000, 20_000, "NOT met"),
    ],
)
def test_client_idle_time_does_not_violate_the_recovery_bound(
    every_ms: int, outage_ms: int, verdict: str
) -> None:
    outage = range(17_000, 17_000 + outage_ms)
    writes = [
        call(1, at, at + 1, "write", "fail" if at in outage else "ok", key="x", value=str(at))
        for at in range(0, 50_000, every_ms)
    ]
    fault = [event(17_000, "start", "kill-leader"), event(19_000, "stop", "kill-leader")]
    [summary] = by_nemesis(outages(history(*writes, *fault)))
    assert summary.promised == f"at most 3 s: {verdict}"


def test_outage_is_not_attributed_to_a_fault_that_starts_during_it() -> None:
    def leader_report(at: int, leader: str) -> list[Op]:
        return [
            Op(time=at * MS, type="info", process=OBSERVER, f="leader", node="n1", value=leader)
        ]

    ops = history(
        call(1, 0, 1, "cas", key="x", cas=0, value="a", version=1),
        event(1000, "start", "kill-all"),
        leader_report(1100, "?"),
        event(2000, "stop", "kill-all"),
        leader_report(4000, ""),
        event(4500, "start", "pause-one"),
        event(5000, "stop", "pause-one"),
        call(1, 9000, 9100, "cas", key="x", cas=1, value="b", version=2),
    )
    [first] = outages(ops)
    # Only until the next fault, which may have caused the rest.
    assert (first.nemesis, first.silence_ns, first.after_up_ns) == ("kill-all", 3500 * MS, 500 * MS)


def test_outage_that_starts_with_the_next_fault_is_attributed_to_it() -> None:
    writes = [
        call(1, at, at + 1, "cas", key="x", cas=at, value=str(at), version=at + 10)
        for at in (*range(0, 19_900, 100), 24_000)
    ]
    ops = history(
        *writes,
        event(10_000, "start", "partition-halves"),
        event(15_000, "stop", "partition-halves"),
        event(19_900, "start", "kill-majority"),
        event(22_000, "stop", "kill-majority"),
    )
    partition, kill = outages(ops)
    assert partition.silence_ns < 200 * MS
    assert kill.silence_ns == 4101 * MS


def test_overlapping_faults_have_no_outage_of_their_own() -> None:
    ops = history(
        call(1, 0, 1, "cas", key="x", cas=0, value="a", version=1),
        event(10, "start", "kill-one"),
        event(20, "start", "pause-one"),
        event(30, "stop", "kill-one"),
        event(40, "stop", "pause-one"),
        event(50, "start", "kill-all"),
        event(60, "stop", "kill-all"),
    )
    assert [o.nemesis for o in outages(ops)] == ["kill-all"]


def test_cluster_that_never_recovers_is_invalid() -> None:
    broken = Op(time=5, type="info", process=NEMESIS, f=UNHEALED, error="no leader")
    result = check_recovery(history([broken]))
    assert result.valid is False
    assert "no leader" in result.offending[0]
    assert check_recovery(history()).valid is True
