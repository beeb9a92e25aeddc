"""Findings, objectives, exit codes and reports, from constructed evidence."""

from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from nomadpy.chaos.experiment.coverage import Coverage, link_lines
from nomadpy.chaos.experiment.findings import assess
from nomadpy.chaos.experiment.objectives import parse_objective
from nomadpy.chaos.experiment.outcome import (
    FINISHED,
    Criteria,
    Outage,
    Outcome,
    Subject,
    TaskChange,
)
from nomadpy.chaos.experiment.report import cells, html
from nomadpy.chaos.experiment.summary import judged, junit
from nomadpy.chaos.experiment.verdict import Strike, rows
from nomadpy.chaos.plan import survey as plan_survey
from nomadpy.faults.checkers.ledger import check_ledger
from nomadpy.faults.checkers.result import Result
from tests.support.faults.probe_calls import MS, make_call


def run(respond=make_call, fault="freeze=db", *, end_ms=12_000, require=(), replicas=2, **fields):
    """A fault from 1 s to 5 s, and a request to web every 100 ms."""
    return Outcome(
        calls=[respond(at) for at in range(0, end_ms, 100)],
        strikes=[Strike(fault=fault, begin_ns=1000 * MS, end_ns=5000 * MS, effect="1 task frozen")],
        criteria=Criteria(
            subjects={fault: Subject(*fault.split("="), replicas)},
            services={"web": "web"},
            objectives=tuple(map(parse_objective, require)),
        ),
        **fields,
    )


def failing(start_ms, end_ms, error="status 500", every_ms=100):
    return lambda at: make_call(
        at, error=error if start_ms <= at < end_ms and not at % every_ms else ""
    )


def hanging(at):
    return make_call(at, 5010 - at if 1000 <= at < 5000 else 10)


@pytest.mark.parametrize("end_ms", [12_000, 12_100, 12_200])
@pytest.mark.parametrize("every_ms", [200, 300])
def test_a_broken_replica_fails_the_run_whichever_request_is_last(end_ms, every_ms):
    outcome = run(failing(1000, 99_000, every_ms=every_ms), end_ms=end_ms)
    assert judged(outcome)[0] == 1
    assert "only some replicas" in assess(outcome)[0].findings[0]


def test_an_outage_during_the_fault_passes_but_a_relapse_at_the_end_does_not():
    assert judged(run(failing(1000, 6000)))[0] == 0
    assert judged(run(failing(11_000, 11_900)))[0] == 1


def test_a_job_must_be_healthy_again_even_if_every_request_succeeds():
    outage = Outage("worker", "exit code 1", 2000 * MS)
    assert assess(run(outages=[replace(outage, end_ns=9000 * MS)]))[0].recovery_s == 4
    assert judged(run(outages=[outage]))[0] == 1
    assert judged(run(outages=[outage], unobserved="no leader"))[0] == 3


def test_failures_of_a_replica_that_returns_late_belong_to_the_fault():
    outcome = run(failing(8000, 9000), "kill=web", require=["errors = 0"])
    strike = replace(outcome.strikes[0], healthy_ns=8000 * MS)
    (result,) = assess(replace(outcome, strikes=[strike]))
    assert (result.result, result.failed, result.recovery_s) == ("failed", 10, 4)


def test_recovery_from_overlapping_faults_counts_from_the_last_end():
    outcome = run(failing(1000, 6000))
    kill = Strike(fault="kill=web", begin_ns=2000 * MS, end_ns=2100 * MS)
    results = assess(replace(outcome, strikes=[*outcome.strikes, kill]))
    assert [result.recovery_s for result in results] == [1, 1]


def test_a_request_that_hangs_is_not_unaffected():
    outcome = run(hanging)
    assert cells(rows(outcome.calls, outcome.strikes, ["web"])[0])[-1] == "after 4.01 s"
    assert assess(outcome)[0].findings == [
        "web waited for the whole freeze, so it seems to have no timeout"
    ]


def test_a_frozen_service_and_a_caller_with_a_fallback_are_not_accused_of_hanging():
    assert assess(run(hanging, "freeze=web"))[0].findings == []
    assert (
        assess(run(lambda at: make_call(at, 3000 if 1000 <= at < 5000 else 10)))[0].findings == []
    )


def test_a_hang_of_some_requests_is_reported_without_a_diagnosis():
    outcome = run(lambda at: make_call(at, 1500) if at == 1200 else hanging(at))
    assert assess(outcome)[0].findings == ["some requests to web waited for the whole freeze"]


def test_a_timeout_that_expires_as_the_freeze_ends_is_still_a_timeout():
    outcome = run(lambda at: make_call(at, 3900, "status 500") if at == 1000 else hanging(at))
    assert assess(outcome)[0].result == "passed"


@pytest.mark.parametrize(("started_ms", "result"), [(3000, "passed"), (6000, "warning")])
def test_a_restart_that_misses_the_outage_is_reported(started_ms, result):
    outcome = run(task_changes=[TaskChange("web", "a", "Started", "", started_ms * MS)])
    outcome.strikes.append(
        Strike(fault="kill=web", begin_ns=2000 * MS, end_ns=2100 * MS, effect="1 task killed")
    )
    outcome.criteria.subjects["kill=web"] = Subject("kill", "web")
    assert assess(outcome)[1].result == result


def test_replacing_the_only_replica_may_cause_an_outage():
    respond = failing(3000, 4000, "status 502")
    assert [judged(run(respond, "deploy=web", replicas=count))[0] for count in (1, 2)] == [0, 1]


def test_a_fault_without_an_effect_never_passes():
    outcome = run(failing(1000, 5000))
    idle = Strike(fault="dns=db", begin_ns=8000 * MS, end_ns=9000 * MS, effect="0 lookups failed")
    scheduled = replace(outcome, strikes=[*outcome.strikes, idle])
    assert cells(rows(outcome.calls, [idle], ["web"])[0])[-1] == "not tested"
    survey = replace(scheduled, criteria=replace(outcome.criteria, is_survey=True))
    assert [result.result for result in assess(survey)] == ["passed", "no effect"]
    assert [judged(o)[0] for o in (scheduled, survey, replace(survey, strikes=[idle]))] == [2, 0, 2]


@pytest.mark.parametrize(
    ("objective", "status"),
    [
        ("recovery < 2s", 1),
        ("recovery <= 2s", 0),
        ("errors = 0", 1),
        ("errors < 51", 0),
        ("freeze: errors < 80 %", 1),
        ("db: errors < 90%", 0),
        ("freeze=db: p99 < 5ms", 1),
        ("kill=db: errors = 0", 0),
        ("max < 1m30s", 0),
    ],
)
def test_objectives_apply_to_their_faults(objective, status):
    # 50 of the fault's 60 requests fail, until 2 s after it.
    assert judged(run(failing(2000, 7000), require=[objective]))[0] == status


@pytest.mark.parametrize(
    "text", ["", "errors > 5%", "errors < 0", "errors < 5s", "p99 < 5", "max = 1s", "errors < 101%"]
)
def test_an_objective_that_makes_no_sense_is_rejected(text):
    with pytest.raises(ValueError, match="is not a valid objective"):
        parse_objective(text)


def test_reports_agree_with_the_verdict_and_keep_task_output_as_text():
    text = "<script>\x1b\x00&"
    outcome = run(
        outages=[Outage("web", text, 2000 * MS)],
        task_changes=[TaskChange("web", "a", text, text, 2000 * MS)],
        logs={1000 * MS: [text]},
        skipped=["kill=db"],
    )
    (suite,) = ElementTree.fromstring(junit(outcome))
    assert [suite.get(name) for name in ("tests", "failures", "errors", "skipped")] == list("3201")
    assert suite.find("testcase/failure").text.count("<script>") == 2
    page = html(outcome, [], text)
    assert "<script>" not in page
    assert "failed</span></h1>" in page


def test_a_task_that_finishes_is_neither_accused_nor_passed():
    outages = [Outage("migrate", FINISHED, 2000 * MS)]
    status, verdict = judged(run(outages=outages, skipped=["kill=db"]))
    assert (status, verdict.partition(".")[0]) == (3, "migrate exited with code 0 during the test")
    assert judged(run(failing(1000, 99_000), outages=outages))[0] == 1


@pytest.mark.parametrize(
    ("fields", "status", "text"),
    [
        ({"interrupted": True}, 3, "Interrupted"),
        ({"given_up": "errors"}, 1, "Aborted"),
        ({"left_behind": "no leader"}, 2, "was not removed"),
        ({"skipped": ["kill=db"]}, 1, "-recovery-timeout"),
        ({"outages": [Outage("db", "crashed", 0)]}, 3, "before the first fault"),
        ({"strikes": []}, 2, "No faults were injected"),
        ({"strikes": [Strike(fault="own", begin_ns=MS, end_ns=2 * MS)]}, 2, "No effect of own"),
    ],
)
def test_an_incomplete_run_never_claims_a_recovery(fields, status, text):
    assert "recovered" in judged(run(failing(1000, 5000)))[1]
    code, verdict = judged(replace(run(), **fields))
    assert (code, text in verdict, "recovered" in verdict) == (status, True, False)


@pytest.mark.parametrize(
    ("outcome", "text"),
    [
        (run(failing(2000, 3000), "deploy=db"), "although only one replica of db"),
        (replace(run(hanging), criteria=Criteria()), "waited for the whole fault"),
        (
            run(lambda at: make_call(at, 2000, "timeout") if 1000 <= at < 3000 else make_call(at)),
            "did not respond within 2.0s",
        ),
    ],
)
def test_a_recovery_with_avoidable_failures_gets_a_warning(outcome, text):
    assert text in assess(outcome)[0].findings[0]
    assert "See the warnings" in judged(outcome)[1]


def behind_proxy(outcome, links=(("nginx", "api"), ("api", "db"))):
    members = ("nginx", "api", "db")
    criteria = replace(outcome.criteria, services={"web": "nginx"}, members=members, links=links)
    return replace(outcome, criteria=criteria)


@pytest.mark.parametrize("is_survey", [False, True])
def test_a_fault_that_no_request_depended_on_is_not_tested(is_survey):
    outcome = behind_proxy(run(require=["errors = 0"]))
    outcome = replace(outcome, criteria=replace(outcome.criteria, is_survey=is_survey))
    (result,) = assess(outcome)
    assert (result.result, judged(outcome)[0]) == ("not tested", 2)
    assert "makes api call db" in result.findings[0]
    assert "Not exercised: api -> db" in link_lines(outcome)


def test_a_quick_fallback_shows_that_the_link_was_exercised():
    outcome = behind_proxy(run(lambda at: make_call(at, 110 if 1000 <= at < 5000 else 10)))
    assert assess(outcome)[0].result == "passed"
    assert link_lines(outcome) == ["Exercised: api -> db, nginx -> api"]


def test_an_unnoticed_fault_passes_if_another_shows_that_its_target_is_used():
    outcome = run(failing(1000, 5000))
    kill = Strike(fault="kill=db#0", begin_ns=8000 * MS, end_ns=8100 * MS, effect="1 task killed")
    outcome.strikes.append(kill)
    outcome.criteria.subjects[kill.fault] = Subject("kill", "db", 2, is_partial=True)
    assert [result.result for result in assess(outcome)] == ["passed", "passed"]


@pytest.mark.parametrize("respond", [hanging, failing(1000, 99_000)])
def test_the_caller_of_the_faulted_service_is_blamed_instead_of_the_proxy(respond):
    (result,) = assess(behind_proxy(run(respond)))
    assert result.suspects == ["api"]
    assert result.findings[0].startswith("api ")
    assert "nginx -> api -> db" in result.findings[0]
    assert assess(behind_proxy(run(respond), links=()))[0].suspects == ["nginx", "api"]


def test_a_repair_does_not_count_as_a_recovery():
    outcome = run(failing(1000, 9000))
    outcome = replace(outcome, strikes=[replace(outcome.strikes[0], repair_ns=8000 * MS)])
    assert judged(outcome)[1].startswith("The application did not recover from freeze=db")
    assert rows(outcome.calls, outcome.strikes, ["web"])[-1].failed == 0


@pytest.mark.parametrize(("first_ms", "result"), [(1000, "passed"), (2000, "not tested")])
def test_failures_from_a_concurrent_kill_do_not_show_that_a_dependency_is_used(first_ms, result):
    outcome = run(failing(first_ms, 4000))
    kill = Strike(fault="kill=web", begin_ns=2000 * MS, end_ns=2100 * MS, effect="1 task killed")
    outcome.strikes.append(kill)
    outcome.criteria.subjects[kill.fault] = Subject("kill", "web")
    assert assess(outcome)[0].result == result


@pytest.mark.parametrize("idle", ["freeze", "slow", "loss"])
@pytest.mark.parametrize(("begin_ms", "end_ms"), [(0, 7000), (2000, 7000), (2000, 3000)])
def test_an_unused_service_does_not_pass_because_a_concurrent_fault_was_noticed(
    idle, begin_ms, end_ms
):
    outcome = run(failing(1000, 5000), "reset=db")
    mailer = Strike(
        fault=f"{idle}=mailer", begin_ns=begin_ms * MS, end_ns=end_ms * MS, effect="1 task"
    )
    outcome.strikes.append(mailer)
    outcome.criteria.subjects[mailer.fault] = Subject(idle, "mailer")
    assert [result.result for result in assess(outcome)] == ["passed", "not tested"]


def test_requests_that_hung_before_a_second_fault_began_belong_to_the_first():
    outcome = run(hanging)
    kill = Strike(fault="kill=mailer", begin_ns=2000 * MS, end_ns=2100 * MS, effect="1 task killed")
    outcome.strikes.append(kill)
    outcome.criteria.subjects[kill.fault] = Subject("kill", "mailer")
    coverage = Coverage(outcome)
    assert list(map(coverage.reaches, outcome.criteria.subjects.values())) == [True, False]


def test_a_port_that_no_request_needs_is_not_tested_although_its_service_is_probed():
    for respond, result in ((make_call, "not tested"), (failing(1000, 5000), "passed")):
        outcome = run(respond, "cut=web:9090")
        outcome.criteria.subjects["cut=web:9090"] = Subject("cut", "web", port=9090)
        assert assess(outcome)[0].result == result


def test_a_full_volume_that_rejected_no_request_does_not_pass():
    checks = [Result(checker="ledger", valid=True, summary="stored")]
    assert assess(run(fault="volume-full=web", checks=checks))[0].result == "unverified"
    assert assess(run(failing(2000, 5000), "volume-full=web", checks=checks))[0].result == "passed"


@pytest.mark.parametrize(
    "subject",
    [
        Subject("reset", "store.example:9000", caller="web", members=("web",)),
        Subject("split", "web/db", members=("web", "db")),
    ],
)
@pytest.mark.parametrize("copies", [0, 2])
def test_bad_writes_are_readable_and_only_services_are_suspected_of_them(subject, copies):
    def write(at):
        call = make_call(at, probe="write")
        return replace(call, invoke=replace(call.invoke, f="write", value=at))

    outcome = run(write)
    outcome.criteria.subjects["freeze=db"] = subject
    stored = [at for at in range(0, 12_000, 100) if at != 2000] + [2000] * copies
    outcome.checks.append(check_ledger(outcome.calls, stored))
    (result,) = assess(outcome)
    assert result.result == "failed"
    assert set(result.suspects) <= set(subject.members)
    fate = "is stored 2 times" if copies else "is missing"
    assert outcome.checks[0].offending == [
        f"ID 2000 was sent at 2.0 s, was acknowledged, and {fate}"
    ]


def test_an_outside_dependency_is_listed_until_a_fault_tests_it():
    outcome = run(failing(1000, 5000))
    criteria = replace(outcome.criteria, outside_links=(("web", "pay.example:443"),))
    outcome = replace(outcome, criteria=criteria)
    assert link_lines(outcome)[0] == "Not tested: web -> pay.example:443"
    criteria.subjects["freeze=db"] = Subject("cut", "pay.example:443", caller="web")
    assert link_lines(outcome) == ["Exercised: web -> pay.example:443"]


@pytest.mark.parametrize(("has_ledger", "result"), [(False, "warning"), (True, "passed")])
def test_a_power_cut_passes_only_if_the_writes_were_checked(has_ledger, result):
    checks = [Result(checker="ledger", valid=True, summary="stored")] if has_ledger else []
    (power_cut,) = assess(run(failing(1000, 5000), "power-cut=db", checks=checks))
    assert power_cut.result == result


def test_a_default_cut_from_an_outside_dependency_lasts_long_enough_to_find_a_hang():
    name = "cut=web/pay.example.org:443"
    ((step,),) = plan_survey(None, [name], None)
    end_ms = 1000 + round(step.end_s * 1000)
    outcome = run(
        lambda at: make_call(at, end_ms + 10 - at if 1000 <= at < end_ms else 10), end_ms=20_000
    )
    outcome.strikes[:] = [
        Strike(fault=name, begin_ns=1000 * MS, end_ns=end_ms * MS, effect="9 packets dropped")
    ]
    outcome.criteria.subjects[name] = Subject("cut", "pay.example.org:443", caller="web")
    assert "so it seems to have no timeout" in assess(outcome)[0].findings[0]
