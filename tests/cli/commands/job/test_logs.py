"""What `job logs` prints. See tests/e2e/test_job_logs.py for the command on a real cluster."""

import json
import os
import subprocess
import sys
import time

import pytest

from tests.support.cli.faking import fake_agent, run

pytestmark = pytest.mark.real_time

ROUTE = "GET /v1/jobs/logs"
ALLOC = "5f3a9c1e-0000-4000-8000-000000000000"
SUMMARY = {"Summary": {"JobExists": True, "Allocations": 1, "Tasks": ["main"]}}
UNKNOWN = {"Summary": {"JobExists": False, "Allocations": 0, "Tasks": []}}
LABELS = "2026-01-01T12:00:00.123Z 5f3a9c1e main stdout  "


def line(message, **kwargs):
    source = {"JobID": "web", "Task": "main", "AllocID": ALLOC, "NodeName": "n1"}
    time = "2026-01-01T12:00:00.123456Z"
    return {"Time": time, **source, "Stream": "stdout", **kwargs, "Message": message}


def unreachable(name):
    return {"Unreachable": {"NodeID": name and ALLOC, "NodeName": name, "Reason": "timeout"}}


def reply(*records):
    return 200, "".join(
        json.dumps(record, separators=(",", ":")) + "\n" for record in ({}, *records)
    )


@pytest.fixture
def logs(capsys, monkeypatch):
    def called(records, *flags):
        with fake_agent({ROUTE: reply(*records), "GET /v1/jobs": []}, monkeypatch):
            return run(capsys, "job", "logs", *flags, "web")

    return called


def test_each_line_has_its_time_and_source(logs):
    records = [line("one"), line("two", Approximate=True), SUMMARY]
    assert logs(records) == (0, f"{LABELS}one\n~{LABELS}two\n", "")
    assert f"Z n1 web {ALLOC} main stdout  one\n" in logs(records, "-verbose")[1]


def test_json_output_has_only_log_lines(logs):
    status, out, err = logs([line("one"), {"Warning": "a gap"}, SUMMARY], "-json")
    assert (status, json.loads(out), err) == (0, line("one"), "Warning: a gap\n")


def test_on_a_terminal_a_task_cannot_print_without_its_labels(logs, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    _, out, _ = logs([line("10%\r50%"), line("\x1b]0;title\x07\x1b[8mhidden"), SUMMARY])
    assert out.split("\n")[:3] == [
        f"{LABELS}10%",
        f"{LABELS}50%",
        f"{LABELS}\\u001b]0;title\\u0007\x1b[8mhidden\x1b[0m",
    ]


def test_unreachable_nodes_are_named_or_counted_and_the_exit_code_is_2(logs):
    status, out, err = logs([unreachable("n2"), unreachable(""), line("one"), SUMMARY])
    assert (status, out) == (2, f"{LABELS}one\n")
    assert err.splitlines() == [
        "Warning: logs on node n2 (5f3a9c1e) may be missing: timeout",
        "Warning: logs may be missing: 1 other node could not be reached",
    ]


@pytest.mark.parametrize(
    ("records", "flags", "status", "message"),
    [
        ([line("one")], [], 1, "the agent closed the connection"),
        ([SUMMARY], ["-f"], 1, "the agent closed the connection"),
        ([line("one"), {"Error": "Permission denied"}], [], 1, "Permission denied"),
        ([SUMMARY], ["-grep", "x"], 0, 'No log lines of job "web" match.'),
        ([UNKNOWN], [], 1, 'No job(s) with prefix or ID "web" found'),
        ([unreachable("n2"), UNKNOWN], [], 2, "were found on the reachable nodes"),
    ],
)
def test_missing_output_is_always_explained(logs, records, flags, status, message):
    exit_code, _, err = logs(records, *flags)
    assert exit_code == status
    assert message in err


def test_a_reader_that_closes_the_pipe_is_not_reported_as_an_error(monkeypatch):
    reader, writer = os.pipe()
    os.close(reader)
    with fake_agent({ROUTE: reply(line("one"), SUMMARY)}, monkeypatch), open(writer) as closed:
        command = [sys.executable, "-m", "nomadpy", "job", "logs", "web"]
        done = subprocess.run(command, stdout=closed, stderr=subprocess.PIPE, check=False)
    assert done.stderr == b""


def test_the_last_lines_are_counted_after_filtering(logs):
    def messages(*flags):
        return [text.split()[-1] for text in logs(records, *flags)[1].splitlines()]

    records = [line("a", Stream="stderr"), line("b", Stream="stderr"), {}, line("c"), SUMMARY]
    assert messages("-n", "2") == ["b", "c"]
    assert messages("-n", "1", "-stderr") == ["b"]
    assert messages("-stdout") == ["c"]
    assert "0 or more" in logs(records, "-n", "-1")[2]
    records.append(line("new"))
    assert messages("-f", "-n", "0") == ["new"]


@pytest.mark.parametrize(
    ("status", "age_s", "empty_reads", "has_output"),
    [
        ("pending", 0, 2, True),
        ("dead", 0, 1, True),
        ("dead", 0, 2, False),
        ("running", 60, 2, False),
    ],
)
def test_only_a_new_job_gets_time_to_write_its_first_line(
    capsys, monkeypatch, status, age_s, empty_reads, has_output
):
    replies = iter([reply(SUMMARY)] * empty_reads + [reply(line("one"), SUMMARY)])
    routes = {
        ROUTE: lambda *_: next(replies),
        "GET /v1/job/web": lambda *_: {
            "Status": status,
            "SubmitTime": time.time_ns() - age_s * 10**9,
        },
    }
    expected = (f"{LABELS}one\n", "") if has_output else ("", 'Job "web" has no logs.\n')
    with fake_agent(routes, monkeypatch):
        assert run(capsys, "job", "logs", "web") == (0, *expected)
