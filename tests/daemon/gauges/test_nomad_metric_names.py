"""Series, labels and types that Nomad 1.11.3 reports after the same job."""

import re

import pytest

from nomadpy.runtime import metrics
from nomadpy.runtime.metrics import Registry
from tests.support.agent_process import AgentProcess

TELEMETRY = """
telemetry {
  prometheus_metrics         = true
  publish_allocation_metrics = true
  publish_node_metrics       = true
}
"""
EXPECTED = [
    r'nomad_nomad_blocked_evals_memory{.*node_pool="default"',
    r"# TYPE nomad_client_allocs_failed counter",
    r"# TYPE nomad_client_allocs_running counter",
    r"# TYPE nomad_client_allocs_cpu_total_ticks_count counter",
    r"# TYPE nomad_client_host_cpu_total_ticks_count counter",
    r'nomad_nomad_rpc_job_write{.*identity="token:acls-disabled"} 1\.0',
    r"nomad_nomad_broker_batch_ready{",
    r"nomad_nomad_broker_batch_unacked{",
    r'nomad_nomad_broker_wait_time_count{eval_type="batch".*triggered_by="job-register"',
    r"nomad_nomad_broker_process_time_count{",
    r'nomad_scheduler_allocs_reschedule_attempted{.*task_group="fails"} 0',
    r'nomad_scheduler_allocs_reschedule_limit{.*task_group="fails"} 2',
    r"nomad_raft_leader_dispatchLog_count{",
    r"# TYPE process_cpu_seconds_total counter",
    r"process_resident_memory_bytes",
    r"process_open_fds",
    r"process_max_fds",
    r"process_start_time_seconds",
]


def group(name, memory_mb):
    task = {"Name": "t", "Driver": "raw_exec", "Config": {"command": "false"}}
    hour = 3600 * 10**9
    return {
        "Name": name,
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 2, "Delay": hour, "Interval": 24 * hour},
        "Tasks": [{**task, "Resources": {"CPU": 20, "MemoryMB": memory_mb}}],
    }


@pytest.mark.slow
def test_an_agent_reports_the_series_of_nomad_each_with_help(tmp_path):
    with AgentProcess(tmp_path, TELEMETRY, "-dev") as agent:
        agent.until_ready()
        groups = [group("fails", 32), group("blocked", 90_000_000)]
        agent.put("/v1/jobs", {"Job": {"ID": "j", "Type": "batch", "TaskGroups": groups}})

        def scrape():
            text = (agent.get("/v1/metrics?format=prometheus") or b"").decode()
            return text if "reschedule_limit" in text and "blocked_evals_cpu" in text else None

        text = agent.until(scrape, "a failed and a blocked allocation")
        # An orderly exit unmounts the task's secrets.
        agent.process.terminate()
        agent.process.wait(60)
    assert [
        pattern for pattern in EXPECTED if not re.search(f"^{pattern}", text, re.MULTILINE)
    ] == []
    typed = re.findall(r"^# TYPE (\S+)", text, re.MULTILINE)
    assert re.findall(r"^# HELP (\S+) \S", text, re.MULTILINE) == typed
    assert len(set(typed)) == len(typed)


def test_a_new_caller_replaces_the_one_that_was_idle_longest(monkeypatch):
    monkeypatch.setattr(metrics, "MAX_CALLER_SERIES", 2)
    registry = Registry()
    for caller in "abac":
        registry.count_for("calls", caller)
    lines = registry.prometheus_text().splitlines()
    assert lines[2:] == ['calls{identity="a"} 2.0', 'calls{identity="c"} 1.0']


def test_the_identity_label_can_be_turned_off():
    registry = Registry()
    registry.label_callers = False
    for caller in "ab":
        registry.count_for("calls", caller)
    assert registry.prometheus_text().splitlines()[2:] == ["calls 2.0"]
