"""The verdict for each fault."""

import msgspec

from nomadpy.chaos.experiment.report import cells
from nomadpy.chaos.experiment.run import Outcome
from nomadpy.chaos.experiment.summary import judged
from nomadpy.chaos.experiment.verdict import STEADY, Strike, rows
from tests.support.faults.probe_calls import MS, make_call


def strike(fault: str, begin_ms: int, end_ms: int) -> Strike:
    return Strike(fault=fault, begin_ns=begin_ms * MS, end_ns=end_ms * MS)


def test_failures_count_against_a_fault_until_recovery() -> None:
    # One request every 100 ms. The fault lasts from 1 s to 2 s, and requests fail from 1 s to 2.5 s.
    calls = [
        make_call(at, error="refused" if 1000 <= at < 2500 else "") for at in range(0, 6000, 100)
    ]
    during, baseline = rows(calls, [strike("db", 1000, 2000)], ["web"])
    assert (during.fault, during.begin_s, during.end_s) == ("db", 1.0, 2.0)
    assert (during.requests, during.failed, during.reasons) == (15, 15, {"refused": 15})
    assert during.well_after_s == 1.5
    assert (baseline.fault, baseline.requests, baseline.failed) == ("", 45, 0)
    assert (baseline.p50_ms, baseline.slowest_ms) == (10.0, 10.0)


def test_service_can_recover_during_the_fault() -> None:
    calls = [
        make_call(at, error="refused" if 1000 <= at < 1300 else "") for at in range(0, 9000, 100)
    ]
    during, _ = rows(calls, [strike("leader", 1000, 6000)], ["web"])
    assert during.well_after_s == 0.3
    assert (during.requests, during.failed) == (50, 3)


def test_unaffected_service_has_zero_recovery_time() -> None:
    calls = [make_call(at, took_ms=300 if 1000 <= at < 2000 else 10) for at in range(0, 5000, 100)]
    during, baseline = rows(calls, [strike("slow", 1000, 2000)], ["web"])
    assert (during.failed, during.well_after_s, during.p50_ms) == (0, 0.0, 300.0)
    assert baseline.slowest_ms == 10.0


def test_service_that_still_fails_at_the_end_has_not_recovered() -> None:
    calls = [make_call(at, error="timeout" if at >= 1000 else "") for at in range(0, 4000, 100)]
    during, baseline = rows(calls, [strike("db", 1000, 2000)], ["web"])
    assert during.well_after_s is None
    assert during.failed == 30
    assert baseline.failed == 0


def test_late_isolated_failure_is_not_attributed_to_the_fault() -> None:
    calls = [make_call(at, error="status 500" if at == 4000 else "") for at in range(0, 6000, 100)]
    assert 2000 + 100 * STEADY < 4000
    during, baseline = rows(calls, [strike("db", 1000, 2000)], ["web"])
    assert (during.failed, during.well_after_s, baseline.failed) == (0, 0.0, 1)


def test_in_flight_request_is_attributed_only_to_the_fault_that_broke_it() -> None:
    in_flight = make_call(900, took_ms=200, error="connection lost")
    late = make_call(1900, took_ms=1200, error="timeout")
    calls = [in_flight, late, *(make_call(at) for at in range(2000, 6000, 100))]
    first, second, baseline = rows(
        calls, [strike("db", 1000, 2000), strike("net", 3000, 4000)], ["web"]
    )
    assert first.reasons == {"connection lost": 1, "timeout": 1}
    assert (second.failed, second.well_after_s) == (0, 0.0)
    assert baseline.failed == 0


def test_each_probe_has_its_own_rows() -> None:
    calls = [make_call(at, error="refused", probe="a") for at in range(1000, 1500, 100)]
    calls += [make_call(at, probe="b") for at in range(1000, 1500, 100)]
    actual_rows = rows(calls, [strike("db", 1000, 2000)], ["a", "b"])
    assert [(r.fault, r.probe, r.failed) for r in actual_rows] == [
        ("db", "a", 5),
        ("db", "b", 0),
        ("", "a", 0),
        ("", "b", 0),
    ]


def test_one_final_success_is_not_a_recovery() -> None:
    calls = [make_call(1000, error="refused"), make_call(3000)]
    assert rows(calls, [strike("db", 1000, 2000)], ["web"])[0].well_after_s is None


def test_before_a_fault_is_confirmed_failures_count_and_latencies_do_not() -> None:
    slow = msgspec.structs.replace(strike("slow", 1000, 4000), confirmed_ns=3_000_000_000)
    calls = [
        make_call(1100),
        make_call(1200),
        make_call(1300),
        make_call(2900, error="refused"),
        make_call(3100, 400),
    ]
    row = rows(calls, [slow], ["web"])[0]
    assert (row.requests, row.failed, row.p50_ms) == (5, 1, 400)


def test_outage_has_no_latency_despite_a_response_before_confirmation() -> None:
    calls = [make_call(at, error="refused" if at > 1000 else "") for at in range(0, 3000, 100)]
    confirmed = msgspec.structs.replace(strike("db", 1000, 2000), confirmed_ns=1050 * MS)
    during, _ = rows(calls, [confirmed], ["web"])
    assert during.requests > during.failed
    assert cells(during)[6:10] == ["-"] * 4


def test_the_service_is_not_blamed_for_a_fault_whose_stop_command_failed() -> None:
    calls = [make_call(at, error="refused" if at >= 1000 else "") for at in range(0, 6000, 100)]
    first = strike("db", 1000, 2000)

    def verdict(*strikes: Strike) -> tuple[int, str]:
        outcome = Outcome(calls=calls, strikes=list(strikes))
        return judged(outcome, rows(calls, strikes, ["web"]))

    assert verdict(first)[0] == 1
    stuck = msgspec.structs.replace(first, trouble="exit 1", stuck=True)
    status, text = verdict(stuck, strike("cache", 3000, 4000))
    assert (status, text.startswith("db may still be active")) == (2, True)
