"""What a deployment reports: its plan, its warnings and its verdict."""

import json
import sys

import pytest

from nomadpy.jobspec.annotate import annotate
from nomadpy.jobspec.diff import diff_jobs
from nomadpy.jobspec.validation.error_list import format_warnings
from nomadpy.models.allocations.allocation import AllocationListStub, TaskEvent, TaskState
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.stacks.verdict import HealthWatch
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.reconcile.updates import only_resizes
from nomadpy.stacks.reporting.diff_summary import summarize
from nomadpy.stacks.reporting.job_warnings import combined_warnings
from tests.support.cli.screen import TerminalProcess
from tests.support.import_samples import imported


def job(**fields):
    text = json.dumps({"services": {"a": {"image": "a:1", "ports": ["81:80"], **fields}}})
    return imported("compose", text, options={"compose_semantics": True}).job()


@pytest.mark.parametrize(
    ("fields", "line"),
    [
        ({"image": "a:2"}, "image: a:1 -> a:2"),
        ({"scale": 3}, "replicas: 1 -> 3"),
        ({"ports": ["82:80"]}, "ports: 81 -> 82"),
        ({"stop_grace_period": "20s"}, "stop_grace_period: 10s -> 20s"),
        ({"environment": {"KEY": "hunter2"}}, "environment KEY: added"),
        ({"command": "run hunter2"}, "command: changed"),
        ({"healthcheck": {"test": "check hunter2"}}, "healthcheck: changed"),
        ({"restart": "no"}, "restart: changed"),
    ],
)
def test_a_plan_names_the_compose_setting_that_changed(fields, line):
    lines = summarize(diff_jobs(job(), job(**fields), contextual=True), is_compose=True)
    assert line in lines
    assert len(lines) <= 3
    assert "hunter2" not in str(lines)


def test_a_plan_says_that_a_service_is_resized_in_place():
    fields = {"mem_reservation": "64m", "x-nomadpy-resize": "in-place"}
    before, after = job(mem_limit="256m", **fields), job(mem_limit="512m", cpus=2, **fields)
    assert only_resizes(before, after, "a")
    lines = summarize(annotate(diff_jobs(before, after), None, {"a"}), is_compose=True)
    assert "mem_limit (MiB): 256 -> 512" in lines
    assert lines[-1] == "resized in place, without a restart"


def test_a_warning_appears_once_with_its_jobs_and_without_the_flags_of_job_run():
    count = "use -preserve-counts to keep the current count"
    texts = {"a": format_warnings(["open"]), "b": format_warnings(["open", count]), "c": ""}
    assert combined_warnings(texts.items()) == [
        "Warning for a, b: open",
        "Warning for b: to keep a count, set it in the file",
    ]


@pytest.mark.parametrize(
    ("state", "task", "verdicts"),
    [
        ("healthy", "", ["works", "works"]),
        ("succeeded", "", ["works", "works"]),
        ("degraded", "", ["warn", "warn"]),
        ("degraded", "t", ["wait", "fails"]),
        ("failing", "t", ["wait", "fails"]),
        ("failed", "t", ["fails", "fails"]),
    ],
)
def test_a_job_gets_time_to_recover_from_its_own_problems(state, task, verdicts):
    watch, health = HealthWatch(5), JobHealth(state=state, task=task)
    assert [watch.observe(health, [], elapsed_s) for elapsed_s in (65, 95)] == verdicts


@pytest.mark.parametrize(("deployed_s", "verdict"), [(120, "wait"), (9000, "works")])
def test_the_replacement_for_a_crash_loop_must_outlast_it(deployed_s, verdict):
    events = [
        TaskEvent(type="Started", time=100 * SECOND),
        TaskEvent(type="Terminated", time=112 * SECOND, exit_code=1),
        TaskEvent(type="Restarting", time=112 * SECOND, restart_reason="Restart within policy"),
    ]
    allocs = [
        AllocationListStub(
            id="old",
            create_index=1,
            modify_index=6,
            modify_time=deployed_s * SECOND,
            task_states={"t": TaskState(events=events)},
        ),
        AllocationListStub(
            id="new", create_index=6, modify_index=7, modify_time=deployed_s * SECOND
        ),
    ]
    watch, health = HealthWatch(5), JobHealth(state="healthy")
    assert watch.observe(health, allocs, 13) == verdict
    assert watch.observe(health, allocs, 20) == "works"


INSTALLATION = """
from nomadpy.api_client.logins import Login
from nomadpy.cli.commands.cluster.remote.terminal import Terminal
from nomadpy.cli.core.flags import Options
from nomadpy.provisioning.remote.hosts import Host

def call(operation, names):
    for number in range(87):
        host.report(f"Setting up [/package{number}]")
    host.report("Warning: one mirror is down")
    return []

host = Host(Login("root@one"), Terminal(Options(%r)))
host.call = call
host.install_packages(["haproxy"])
host.report("Starting")
"""


@pytest.mark.parametrize(("flags", "count"), [({}, 3), ({"verbose": True}, 89)])
def test_an_installation_takes_one_line_in_a_terminal_and_keeps_its_warnings(flags, count):
    terminal = TerminalProcess(sys.executable, "-c", INSTALLATION % flags)
    lines = terminal.until("", limit_s=120).splitlines()
    assert terminal.close() == 0
    assert len(lines) == count, lines
    assert "[root@one] Warning: one mirror is down" in lines
    assert lines[-1] == "[root@one] Starting"
