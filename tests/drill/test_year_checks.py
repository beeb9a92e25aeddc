"""The year drill's comparison fails on the false reports that it is meant to catch."""

import dataclasses
from types import SimpleNamespace

import pytest

from tests.support.drill.year_checks import (
    LONG_RUNNING,
    Attempt,
    Backup,
    Facts,
    Reports,
    backup_contradictions,
    contradictions,
)

NS = 10**9
FALSE_REVERT = {"Status": "failed", "Details": ["The cluster returned web to release 1."]}


@pytest.fixture
def day():
    """Version 7 is release 1, and version 8 is release 2, which is serving. All reports are true."""
    containers = {service: [None] for service in LONG_RUNNING} | {"web": [8], "worker": [8]}
    ps = {
        name: {
            "Service": name,
            "Release": "2",
            "Health": "healthy",
            "Running": "1/1",
            "Details": [],
        }
        for name in (*LONG_RUNNING, "nightly")
    }
    ps["nightly"]["Details"] = ["The last run succeeded at 1970-01-01T00:09:02Z"]
    history = [
        {"Release": 2, "Status": "deployed", "SubmitTime": 210 * NS},
        {"Release": 1, "Status": "deployed", "SubmitTime": 110 * NS},
    ]
    return SimpleNamespace(
        facts=Facts(600, {"h1": 8, "h2": 8}, containers, [(481, 8), (541, 8)]),
        reports=Reports(list(ps.values()), history, []),
        attempts=[Attempt(100, 7, 0, {7}), Attempt(200, 8, 0, {8})],
        ps=ps,
    )


def errors_of(day):
    return contradictions(day.facts, day.reports, day.attempts)


def alert(kind):
    return {"Kind": kind, "ClearTime": 0}


def revert(day):
    day.facts.answers = {"h1": 7, "h2": 7}
    day.facts.containers |= {"web": [7], "worker": [7]}
    day.ps["web"]["Release"] = "1"
    day.ps["worker"]["Release"] = "1"
    day.reports.history[0]["Status"] = "failed"


def test_true_reports_pass(day):
    assert errors_of(day) == []


def test_a_revert_needs_an_alert(day):
    revert(day)
    assert errors_of(day) == ["release 2 failed without an alert"]
    day.reports.alerts.append(alert("release-failed"))
    assert errors_of(day) == []


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda day: day.facts.answers.update(h2=7), "the history calls release 2 deployed"),
        (lambda day: day.facts.answers.update(h2=None), "ps calls every service healthy"),
        (lambda day: day.facts.answers.update(h2=None), "there is no alert"),
        (lambda day: day.facts.containers.update(worker=[7]), "ps shows release 2 of worker"),
        (lambda day: day.facts.containers.update(redis=[]), "ps counts 1/1 of redis"),
        (lambda day: day.facts.nights.pop(), "ps says that the nightly run succeeded"),
        (lambda day: day.facts.nights.clear(), "ps calls the nightly task healthy"),
        (lambda day: day.facts.nights.clear(), "the nightly task has no recent output"),
        (lambda day: day.ps["db"].update(Health="failing"), "ps calls db failing"),
        (lambda day: day.reports.history[0].update(Status="submitted"), "has no result"),
        (lambda day: day.reports.history[0].update(FALSE_REVERT), "failed release still answers"),
        (lambda day: day.reports.alerts.append(alert("release-failed")), "is still raised"),
        (lambda day: day.attempts[-1].answers.add(7), "exited with 0, but"),
    ],
)
def test_a_report_that_differs_from_the_facts_is_an_error(day, change, error):
    change(day)
    assert error in "\n".join(errors_of(day))


def test_a_deployed_release_contradicts_a_failed_command(day):
    day.attempts[-1] = dataclasses.replace(day.attempts[-1], exit_code=1)
    assert errors_of(day) == ["release 2 is deployed, but its command exited with 1"]


@pytest.mark.parametrize(
    ("backup", "errors"),
    [
        (Backup(101, {1, 2}), []),
        (None, ["backup status has a backup of data, but the bucket has none"]),
        (Backup(101, {1}), ["the backup of data lacks 1 earlier writes: [2]"]),
        (Backup(95, {1, 2}), ["the backup of data is 5 s older than reported"]),
        (
            Backup(60, {1}),
            [
                "the backup of data is 40 s older than reported",
                "`backup run` exited with 0, but data has no backup from after it",
            ],
        ),
    ],
)
def test_a_backup_must_have_the_writes_from_before_its_reported_time(backup, errors):
    items = [{"Kind": "volume", "Name": "data", "Status": "ok", "BackupTime": 100 * NS}]
    ledger = {1: 50, 2: 80, 3: 120}
    assert backup_contradictions(items, {"data": backup}, ledger, requested=90) == errors
