"""Valid and invalid example histories for the checker of warm runs. Times are in milliseconds."""

import msgspec
import pytest
from jepsen_style.checkers.warm_runs import Execution, Listed, Seen, check_warm_runs
from msgspec.structs import replace

from tests.support.faults.histories import call, history

DONE = Listed(key="k", id="r1", state="succeeded", is_finished=True, finish_ns=5)
RUNNING = replace(DONE, state="running", is_finished=False, finish_ns=0)
FAILED = replace(DONE, state="failed")
TWIN = replace(DONE, id="r2")
OTHER = replace(DONE, key="other", id="r3")
FIRST = Execution(key="k", run_id="r1", response="a")
SECOND = Execution(key="k", run_id="r1", response="b")
OF_OTHER = Execution(key="other", run_id="r3", response="c")


def answer(at, run, response="", *, f="submit", process=0, took=10):
    seen = msgspec.to_builtins(Seen(run=run, response=response))
    return call(process, at, at + took, f, key="k", got=seen)


def check(*answers, lists=([DONE],), ledger=(FIRST, SECOND)):
    rows = [
        call(100 + server, 900, 910, "rows", got=msgspec.to_builtins(runs))
        for server, runs in enumerate(lists)
    ]
    look = call(100, 920, 930, "look", got=msgspec.to_builtins(ledger))
    return check_warm_runs(history(*answers, *rows, look))


RESULT = answer(100, DONE, "a")


@pytest.mark.parametrize("response", ["a", "b"])
def test_any_one_execution_can_supply_the_result(response):
    result = check(
        call(0, 0, 10, "submit", "info", key="k"),
        answer(20, RUNNING),
        answer(100, DONE, response),
        answer(200, DONE, response, f="read"),
    )
    assert result.valid is True
    assert result.facts == {
        "runs": 1,
        "submissions": 2,
        "reads": 1,
        "executions": 2,
        "executed_again": 1,
    }


def test_a_read_that_overlaps_the_result_may_find_the_run_unfinished():
    assert check(RESULT, answer(105, RUNNING, process=1, took=50)).valid is True


@pytest.mark.parametrize("listed", [[DONE], [DONE, OTHER]])
def test_an_unacknowledged_key_may_or_may_not_have_a_run(listed):
    unknown = call(1, 0, 10, "submit", "info", key="other")
    assert check(RESULT, unknown, lists=[listed]).valid is True


@pytest.mark.parametrize(
    ("answers", "final", "reason"),
    [
        ([RESULT, answer(200, TWIN, "a")], {}, "has 2 runs"),
        ([RESULT], {"lists": [[DONE, TWIN]]}, "has 2 runs"),
        ([RESULT], {"ledger": [FIRST, replace(SECOND, run_id="r2")]}, "has 2 runs"),
        ([RESULT], {"lists": [[DONE, OTHER, replace(OTHER, id="r4")]]}, "other: it has 2 runs"),
        ([RESULT], {"lists": [[DONE, DONE]]}, "listed twice"),
        ([answer(100, OTHER, "c")], {}, "given the run of other"),
        ([RESULT, answer(200, None, f="read")], {}, "is lost"),
        ([RESULT], {"lists": [[DONE], [OTHER]]}, "is lost"),
        ([answer(20, RUNNING)], {"lists": [[OTHER]]}, "is lost"),
        ([RESULT, answer(200, DONE, "b", f="read")], {}, "result changed"),
        ([RESULT, answer(105, DONE, "b", process=1)], {}, "result changed"),
        ([RESULT, answer(200, replace(DONE, finish_ns=6), "a")], {}, "result changed"),
        ([RESULT, answer(200, RUNNING)], {}, "result changed"),
        ([RESULT], {"lists": [[DONE], [FAILED]]}, "final list differs"),
        ([answer(100, DONE, "invented")], {}, "no execution"),
        ([answer(100, DONE, "c")], {"ledger": [FIRST, OF_OTHER]}, "no execution"),
        ([RESULT], {"ledger": []}, "no execution"),
        ([answer(100, FAILED)], {"lists": [[FAILED]]}, "ended as failed"),
        ([answer(20, RUNNING)], {"lists": [[RUNNING]]}, "still running"),
        ([RESULT], {"lists": [[DONE, replace(RUNNING, key="other", id="r3")]]}, "still running"),
    ],
)
def test_a_broken_history_is_rejected(answers, final, reason):
    result = check(*answers, **final)
    assert result.valid is False
    assert reason in result.summary
    assert result.offending


def test_missing_evidence_is_not_a_pass():
    assert check().valid is None
    assert check(RESULT, lists=[]).valid is None
    assert check(answer(20, RUNNING)).valid is None
    rows = call(100, 900, 910, "rows", got=msgspec.to_builtins([DONE]))
    assert check_warm_runs(history(RESULT, rows)).valid is None
