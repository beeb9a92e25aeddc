"""A typical Nomad Grafana dashboard finds data in the metrics of an agent with a running job.

Prometheus is not run: a query has data if its metrics have series with all the labels that it uses.
"""

import re

import pytest

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

QUERIES = """
# Cluster
sum(nomad_nomad_job_status_running)
sum(nomad_nomad_job_status_pending)
sum(nomad_nomad_job_status_dead)
sum(nomad_client_allocations_running)
sum by (node_id) (nomad_client_allocations_pending + nomad_client_allocations_blocked)
sum by (datacenter) (nomad_client_allocations_terminal)
sum(nomad_client_allocations_migrating)
count by (node_status, node_scheduling_eligibility) (nomad_client_uptime)

# Room
sum(nomad_client_allocated_cpu) / (sum(nomad_client_allocated_cpu) + sum(nomad_client_unallocated_cpu))
sum by (node_pool) (nomad_client_allocated_memory) / sum by (node_pool) (nomad_client_unallocated_memory)
sum by (node_class) (nomad_client_allocated_disk + nomad_client_unallocated_disk)
sum by (host) (nomad_client_allocated_max_memory)

# Hosts
avg by (host) (nomad_client_host_cpu_total_percent{cpu=~"cpu.*"})
avg by (node_id) (nomad_client_host_cpu_user + nomad_client_host_cpu_system)
100 - avg by (datacenter, host) (nomad_client_host_cpu_idle)
nomad_client_host_memory_used{node_status="ready"} / nomad_client_host_memory_total{node_status="ready"}
nomad_client_host_memory_available + nomad_client_host_memory_free
nomad_client_host_disk_used_percent{disk!=""}
nomad_client_host_disk_available / nomad_client_host_disk_size
nomad_client_host_disk_inodes_percent{disk!=""}

# Jobs
nomad_nomad_job_summary_running{exported_job="grafana"}
sum by (exported_job, task_group) (nomad_nomad_job_summary_queued{namespace="default"})
sum by (exported_job) (nomad_nomad_job_summary_starting)
sum by (exported_job) (increase(nomad_nomad_job_summary_failed[1h]))
sum by (exported_job, namespace) (nomad_nomad_job_summary_lost + nomad_nomad_job_summary_unknown)
nomad_nomad_job_summary_complete{exported_job="grafana", task_group="group"}

# Tasks
sum by (exported_job, task_group, task) (nomad_client_allocs_memory_usage{namespace="default"})
sum by (alloc_id, task) (nomad_client_allocs_memory_rss{exported_job="grafana"})
nomad_client_allocs_memory_usage{task="main"} / nomad_client_allocs_memory_allocated{task="main"}
nomad_client_allocs_memory_swap{exported_job="grafana"}
sum by (exported_job) (nomad_client_allocs_cpu_total_percent) / 100
sum by (exported_job, task) (nomad_client_allocs_cpu_total_ticks) / sum by (exported_job, task) (nomad_client_allocs_cpu_allocated)
sum by (task) (nomad_client_allocs_cpu_user + nomad_client_allocs_cpu_system)
rate(nomad_client_allocs_cpu_throttled_time{exported_job="grafana"}[5m])
increase(nomad_client_allocs_restart{exported_job="grafana"}[10m])
increase(nomad_client_allocs_oom_killed{exported_job="grafana"}[10m])
increase(nomad_client_allocs_failed[10m]) + increase(nomad_client_allocs_complete[10m])
increase(nomad_client_allocs_running[10m])

# Servers
nomad_nomad_broker_total_ready + nomad_nomad_broker_total_unacked
nomad_nomad_broker_total_pending + nomad_nomad_broker_total_waiting
max(nomad_nomad_blocked_evals_total_blocked)
max(nomad_nomad_blocked_evals_total_escaped)
sum by (exported_job, namespace) (nomad_nomad_blocked_evals_job_memory)
sum by (datacenter) (nomad_nomad_blocked_evals_memory + nomad_nomad_blocked_evals_cpu)
nomad_nomad_plan_queue_depth
nomad_nomad_plan_evaluate{quantile="0.99"}
nomad_nomad_plan_apply{quantile="0.5"}
rate(nomad_nomad_plan_submit_sum[5m]) / rate(nomad_nomad_plan_submit_count[5m])
nomad_nomad_worker_invoke_scheduler_service{quantile="0.9"}
nomad_nomad_worker_submit_plan{quantile="0.9"}
nomad_nomad_client_update_status{quantile="0.9"}
nomad_nomad_heartbeat_active
rate(nomad_nomad_rpc_request[1m])
rate(nomad_nomad_rpc_query[1m])
rate(nomad_raft_apply[1m])
nomad_raft_commitTime{quantile="0.99"}
nomad_raft_fsm_apply{quantile="0.99"}
nomad_raft_peers
nomad_nomad_autopilot_healthy
nomad_nomad_autopilot_failure_tolerance
nomad_runtime_alloc_bytes{host!=""}
nomad_runtime_sys_bytes
nomad_runtime_num_goroutines
nomad_runtime_heap_objects
rate(nomad_runtime_total_gc_pause_ns[5m])
"""

SCRAPED = {"job", "instance"}
"""Labels that Prometheus sets itself. Scraped labels with these names get an `exported_` prefix."""


def series_of(text: str) -> dict[str, list[set[str]]]:
    """The labels of every series by its name, as Prometheus stores them."""
    series: dict[str, list[set[str]]] = {}
    for line in text.splitlines():
        if line.startswith("#"):
            continue
        name, labels, value = re.fullmatch(r"(\w+)(?:\{(.*)\})? (\S+)", line).groups()
        float(value)
        names = {
            label
            for label, label_value in re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels or "")
            if label_value
        }
        stored = {f"exported_{label}" if label in SCRAPED else label for label in names}
        series.setdefault(name, []).append(stored)
    return series


def required_metrics(query: str) -> list[tuple[str, set[str]]]:
    """The metrics of a query, each with the labels that it must have."""
    grouped = {
        label.strip() for names in re.findall(r"by \((.*?)\)", query) for label in names.split(",")
    }
    return [
        (name, grouped | set(re.findall(r'(\w+)(?:=|!=|=~)"', matchers or "")))
        for name, matchers in re.findall(r"(nomad_\w+)(?:\{(.*?)\})?", query)
    ]


def without_data(text: str) -> list[str]:
    series = series_of(text)
    queries = [line for line in QUERIES.splitlines() if line and not line.startswith("#")]
    return [
        query
        for query in queries
        for name, labels in required_metrics(query)
        if not any(labels <= stored for stored in series.get(name, []))
    ]


def test_every_query_of_a_dashboard_has_data(dev_agent: ApiClient) -> None:
    dev_agent.put("/v1/jobs", {"Job": job("grafana", group(shell("exec sleep 600")))})
    too_big = {"CPU": 20, "MemoryMB": 100_000_000}
    dev_agent.put("/v1/jobs", {"Job": job("waiting", group(shell("true", Resources=too_big)))})
    missing = ["not read yet"]

    def complete() -> bool:
        missing[:] = without_data(dev_agent.get("/v1/metrics", format="prometheus"))
        return not missing

    try:
        until(complete, seconds=30, what="data for every query")
    except TimeoutError:
        pytest.fail("no data for:\n" + "\n".join(missing))
    finally:
        for name in ("grafana", "waiting"):
            dev_agent.delete(f"/v1/job/{name}", purge="true")


def test_a_query_without_data_is_found() -> None:
    """The control: one label that is missing is enough."""
    text = 'nomad_nomad_job_summary_running{job="a",task_group=""} 1\n'
    assert series_of(text) == {"nomad_nomad_job_summary_running": [{"exported_job"}]}
    assert 'nomad_nomad_job_summary_running{exported_job="grafana"}' not in without_data(text)
    assert "nomad_raft_peers" in without_data(text)
    assert (
        'nomad_nomad_job_summary_complete{exported_job="grafana", task_group="group"}'
        in without_data(text)
    )
