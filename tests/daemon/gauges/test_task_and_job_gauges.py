"""Per-task and per-group gauges: their series, their removal, and how often drivers are queried."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from nomadpy.daemon.gauges import tasks as task_gauges
from nomadpy.daemon.gauges.blocked import BlockedGauges
from nomadpy.daemon.gauges.jobs import JobSummaryGauges
from nomadpy.daemon.gauges.tasks import PastEvents, TaskGauges
from nomadpy.models.allocations.allocation import Allocation, AllocationMetric, TaskEvent, TaskState
from nomadpy.models.jobs.job import Job, JobSummary, TaskGroup, TaskGroupSummary
from nomadpy.models.jobs.resources import (
    AllocatedCpuResources,
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedTaskResources,
    Resources,
)
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.stats import CpuStats, MemoryStats, ResourceUsage, TaskResourceUsage
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.metric_table import MAX_ROWS
from nomadpy.runtime.metrics import DROPPED, Registry
from nomadpy.state import schema
from nomadpy.state.engine.table import Table


def gauges(registry: Registry, name: str) -> dict[str, float]:
    """Values of a gauge by the job and the group or task."""
    rows = [g for g in json.loads(registry.json_body())["Gauges"] if g["Name"] == name]
    return {f"{g['Labels']['job']}/{g['Labels']['task_group']}": g["Value"] for g in rows}


class State:
    """A state with only job summaries."""

    def __init__(self) -> None:
        self.index = 0
        self.summaries: dict[tuple[str, str], JobSummary] = {}

    def put(self, job_id: str, **running: int) -> None:
        self.index += 1
        groups = {name: TaskGroupSummary(running=count) for name, count in running.items()}
        summary = JobSummary(job_id=job_id, namespace="default", summary=groups)
        self.summaries["default", job_id] = summary

    def table_index(self, *_tables: str) -> int:
        return self.index

    def rows(self, _spec: object) -> Any:
        return Table.of(schema.JOB_SUMMARIES, self.summaries)


RUNNING = "nomad.nomad.job_summary.running"


def test_summaries_track_added_changed_and_removed_jobs_and_groups() -> None:
    registry, state = Registry(), State()
    summaries = JobSummaryGauges(registry)
    registry.collect_with(lambda _: summaries.update(cast("Any", state)))
    state.put("web", front=2, back=1)
    state.put("db", main=1)
    assert gauges(registry, RUNNING) == {"web/front": 2, "web/back": 1, "db/main": 1}
    state.put("web", front=3)
    assert gauges(registry, RUNNING) == {"web/front": 3, "db/main": 1}
    del state.summaries["default", "db"]
    state.index += 1
    assert gauges(registry, RUNNING) == {"web/front": 3}
    summaries.clear()
    assert gauges(registry, RUNNING) == {"web/front": 3}


def test_children_name_their_parent_and_dispatched_ones_can_be_left_out() -> None:
    state = State()
    state.put("mail/dispatch-17-ab", main=1)
    state.put("sweep/periodic-1700000000", main=1)
    for dispatched in (True, False):
        registry = Registry()
        JobSummaryGauges(registry, dispatched=dispatched).update(cast("Any", state))
        text = registry.prometheus_text()
        assert 'parent_id="sweep",periodic_id="1700000000"' in text
        assert ('dispatch_id="17-ab"' in text) == dispatched


def test_blocked_jobs_report_the_exhausted_resources() -> None:
    registry = Registry()
    blocked = BlockedGauges(registry)

    def waiting(job_id: str, *classes: str) -> Evaluation:
        metric = AllocationMetric(
            nodes_available={"dc1": 3},
            class_exhausted=dict.fromkeys(classes, 1),
            resources_exhausted={"main": Resources(cpu=100, memory_mb=0)},
        )
        return Evaluation(namespace="default", job_id=job_id, failed_tg_allocs={"group": metric})

    # The last one waits for something else, such as a port.
    other = Evaluation(namespace="default", job_id="c", failed_tg_allocs={})
    blocked.update([waiting("a", "big", "small"), waiting("b", "big"), other])
    text = registry.prometheus_text()
    assert 'nomad_nomad_blocked_evals_job_cpu{job="a",namespace="default"} 100' in text
    assert (
        'nomad_nomad_blocked_evals_cpu{datacenter="dc1",node_class="big",node_pool="default"} 200'
        in text
    )
    assert (
        'nomad_nomad_blocked_evals_cpu{datacenter="dc1",node_class="small",node_pool="default"} 100'
        in text
    )
    assert 'job="c"' not in text
    blocked.update([])
    assert "blocked_evals" not in registry.prometheus_text()


def test_a_full_table_drops_rows_and_reports_it() -> None:
    registry = Registry()
    table = registry.table("a")
    for number in range(MAX_ROWS + 3):
        table.put(number, {"job": str(number)}, [number])
    assert f"{DROPPED.replace('.', '_')} 3.0" in registry.prometheus_text()
    assert len(table) == MAX_ROWS


class FakeTask:
    """A task whose driver responds immediately, fails or hangs."""

    def __init__(self, *, responds: bool = True, fails: bool = False) -> None:
        self.is_running = True
        self.call_count = 0
        self._responses, self._fails = responds, fails

    async def stats(self) -> TaskResourceUsage:
        self.call_count += 1
        if self._fails:
            raise DefiniteError("the driver is gone")
        if not self._responses:
            await asyncio.Event().wait()
        memory = MemoryStats(rss=7, swap=0, measured=["RSS", "Swap"])
        usage = ResourceUsage(memory_stats=memory, cpu_stats=CpuStats(percent=50.0))
        return TaskResourceUsage(resource_usage=usage)


class FakeRunner:
    def __init__(self, job: str, task: FakeTask, *events: TaskEvent) -> None:
        memory = AllocatedMemoryResources(memory_mb=1, memory_max_mb=2)
        resources = AllocatedTaskResources(cpu=AllocatedCpuResources(cpu_shares=20), memory=memory)
        definition = Task(name="main", meta={"team-name": "blue", "secret": "x"})
        self.alloc = Allocation(
            id=f"id-of-{job}",
            namespace="default",
            job=Job(id=job, name=job, task_groups=[TaskGroup(name="group", tasks=[definition])]),
            task_group="group",
            allocated_resources=AllocatedResources(tasks={"main": resources}),
        )
        self.tasks = {"main": task}
        self.state = TaskState(state="running", restarts=1, events=list(events))

    def states(self) -> dict[str, TaskState]:
        return {"main": self.state}


def measured(runners: dict[str, FakeRunner], **options: Any) -> tuple[Registry, TaskGauges]:
    agent = SimpleNamespace(sync=SimpleNamespace(runners=runners))
    registry = Registry()
    tasks = TaskGauges(cast("Any", agent), registry, SystemClock(), options.get("meta_keys"))
    registry.refresh_with(tasks.refresh)
    registry.collect_with(tasks.collect)
    return registry, tasks


async def test_a_task_reports_usage_limits_and_events() -> None:
    killed = TaskEvent(type="Terminated", time=2, details={"oom_killed": "true"})
    started = [TaskEvent(type="Started", time=time) for time in (1, 3)]
    runners = {"a": FakeRunner("web", FakeTask(), started[0], killed, started[1])}
    registry, _ = measured(runners)
    await registry.refresh()
    for name, value in (
        ("memory.usage", 7),
        ("memory.rss", 7),
        ("memory.swap", 0),
        ("memory.allocated", 1024**2),
        ("memory.max_allocated", 2 * 1024**2),
        ("cpu.total_percent", 50),
        ("cpu.allocated", 20),
        ("restart", 1),
        ("running", 2),
        ("oom_killed", 1),
        ("failed", 0),
    ):
        assert gauges(registry, f"nomad.client.allocs.{name}") == {"web/group": value}, name
    # Unmeasured values are omitted, not reported as 0.
    assert gauges(registry, "nomad.client.allocs.memory.cache") == {}
    runners["a"].tasks["main"].is_running = False
    runners["a"].state = TaskState(state="dead", failed=True, restarts=1)
    assert gauges(registry, "nomad.client.allocs.memory.usage") == {}
    assert gauges(registry, "nomad.client.allocs.failed") == {"web/group": 1}
    assert gauges(registry, "nomad.client.allocs.oom_killed") == {"web/group": 1}
    runners.clear()
    assert gauges(registry, "nomad.client.allocs.failed") == {}


def test_cpu_ticks_add_up_to_megahertz_times_seconds() -> None:
    past = PastEvents()
    for mhz, now_s in ((900, 100), (500, 110), (0, 120), (20, 121)):
        past.used(mhz, now_s)
    assert past.ticks == 500 * 10 + 20


async def test_concurrent_readers_share_one_driver_query() -> None:
    task = FakeTask()
    registry, _ = measured({"a": FakeRunner("web", task)})
    await asyncio.gather(*(registry.refresh() for _ in range(10)))
    assert task.call_count == 1


@pytest.mark.real_time
async def test_a_driver_that_fails_or_hangs_hides_no_other_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(task_gauges, "LIMIT_S", 0.05)
    registry, _ = measured(
        {
            "a": FakeRunner("hangs", FakeTask(responds=False)),
            "b": FakeRunner("fails", FakeTask(fails=True)),
            "c": FakeRunner("web", FakeTask()),
        }
    )
    await registry.refresh()
    assert gauges(registry, "nomad.client.allocs.memory.usage") == {"web/group": 7}


@pytest.mark.parametrize(
    ("meta_keys", "labels"),
    [(None, set()), ([], {"team_name", "secret"}), (["team-name"], {"team_name"})],
)
async def test_metadata_becomes_labels_if_configured(
    meta_keys: list[str] | None, labels: set[str]
) -> None:
    registry, _ = measured({"a": FakeRunner("web", FakeTask())}, meta_keys=meta_keys)
    await registry.refresh()
    text = registry.prometheus_text()
    assert {name for name in ("team_name", "secret") if f'{name}="' in text} == labels
