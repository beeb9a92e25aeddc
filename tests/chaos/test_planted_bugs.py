"""`chaos` names each of eight planted bugs, and does not accuse the same application without the bug."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ORDERS = "-write 'POST /orders $CHAOS_ID' -verify 'GET /orders' -verify-timeout 10s -settle 1s"


class Bug(NamedTuple):
    arguments: str
    finding: str
    replicas: int = 1
    status: int = 1
    grace_period: str = "10s"


BUGS = {
    "no-timeout": Bug(
        "freeze=db@1s+5s",
        "web waited for the whole freeze, so it seems to have no timeout",
        status=0,
    ),
    "one-replica": Bug(
        "reset=db@1s+2s", "only some replicas or connections seem to have recovered", 2
    ),
    "no-reconnect": Bug(
        "reset=db@1s+2s", "web did not recover after db came back: 40 of the last 40"
    ),
    "early-ack": Bug(
        f"kill=web@2s {ORDERS}", "web seems to acknowledge a write before it is durable"
    ),
    "double-write": Bug(
        f"freeze=db@1s+3s {ORDERS}", "web seems to retry a write that is not idempotent"
    ),
    # SIGTERM waits for requests for one grace period, and SIGKILL comes after another. /slow ends between them.
    "sigterm": Bug(
        "deploy=web@2s -probe /slow",
        "it seems to exit on SIGTERM without finishing them",
        replicas=2,
        grace_period="4s",
    ),
    "gives-up": Bug(
        "cut=web/db@1s+25s,kill=web@2s",
        "web did not recover after it started while db was unavailable",
    ),
    "dead-worker": Bug(
        f"reset=db@2s+3s {ORDERS.replace('POST /orders', 'POST /queue')}",
        "a worker seems not to have come back",
    ),
}


def check(project, name, is_planted, runs):
    bug = BUGS[name]
    app = project(
        f"{name}-{'bug' if is_planted else 'twin'}-{runs}",
        name if is_planted else "",
        replicas=bug.replicas,
        has_worker=name == "dead-worker",
        grace_period=bug.grace_period,
    )
    app.cli("up")
    for run in range(runs):
        if run and is_planted:
            app.cli("down")
            app.cli("up")
        printed = app.cli(
            *shlex.split(
                f"chaos -yes -json -rate 5 -recovery-timeout 20s -schedule {bug.arguments}"
            ),
            status=bug.status if is_planted else 0,
        )
        faults = json.JSONDecoder().raw_decode(printed[printed.index("\n{") + 1 :])[0]["Faults"]
        findings = [finding for fault in faults for finding in fault["Findings"]]
        if is_planted:
            assert any(bug.finding in finding for finding in findings), (app.name, findings)
        else:
            assert {fault["Result"] for fault in faults} == {"passed"}, (app.name, findings)
        if is_planted and name == "one-replica":
            assert any("database error" in line for line in faults[0]["Logs"])
    if runs > 1:
        app.cli("down")


def check_side_by_side(project, names, runs):
    with ThreadPoolExecutor(2 * len(names)) as pool:
        futures = [
            pool.submit(check, project, name, bug, runs) for name in names for bug in (True, False)
        ]
    for future in futures:
        future.result()


def test_two_bugs_are_named_and_their_twins_pass(project):
    check_side_by_side(project, ["no-timeout", "one-replica"], 1)


@pytest.mark.long
@pytest.mark.parametrize(
    "names",
    [
        "no-timeout double-write gives-up",
        "one-replica no-reconnect dead-worker",
        "early-ack sigterm",
    ],
)
def test_every_bug_is_named_and_no_twin_is_accused_in_five_runs(project, names):
    check_side_by_side(project, names.split(), 5)
