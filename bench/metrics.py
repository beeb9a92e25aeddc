"""Measure /v1/metrics on a leader with per-job gauges, by number of task groups.

python -m bench.metrics [--groups 1000,10000] [--times 9]

The first scrape loads every group, and 1% of the groups change before each later one. Results are CPU time during which
the event loop is blocked.
"""

import argparse
import statistics
import time

from nomadpy.daemon.gauges.jobs import JobSummaryGauges
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.jobs.job import JobSummary, TaskGroupSummary
from nomadpy.runtime.metrics import Registry
from nomadpy.state import schema
from nomadpy.state.engine.store import StateStore


def change(store: StateStore, numbers: range, running: int) -> None:
    """Write the summaries of jobs with one group each."""
    with store.transaction(store.index + 1) as tx:
        for number in numbers:
            job_id = f"service-{number}"
            groups = {"group": TaskGroupSummary(running=running)}
            summary = JobSummary(job_id=job_id, namespace="default", summary=groups)
            tx.put(schema.JOB_SUMMARIES, ("default", job_id), summary)


def measure(groups: int, times: int) -> None:
    """Print the duration of the first scrape, and the median of later ones in both formats."""
    store, registry = StateStore(SCHEMA), Registry(labels={"host": "server"})
    summaries = JobSummaryGauges(registry)
    registry.collect_with(lambda _: summaries.update(store.snapshot()))
    change(store, range(groups), 1)
    started_s = time.process_time()
    size = len(registry.prometheus_text())
    first_ms = (time.process_time() - started_s) * 1000
    print(
        f"{groups:6} groups: {size / 1e6:.1f} MB of text, the first time {first_ms:.0f} ms", end=""
    )
    for name, render in (("text", registry.prometheus_text), ("JSON", registry.json_body)):
        took_ms = []
        for iteration in range(times):
            change(store, range(0, groups, 100), iteration + 2)
            started_s = time.process_time()
            render()
            took_ms.append((time.process_time() - started_s) * 1000)
        print(f", {name} {statistics.median(took_ms):.0f} ms", end="")
    print()


def main() -> None:
    parser = argparse.ArgumentParser(description="Reading metrics")
    parser.add_argument("--groups", default="1000,10000")
    parser.add_argument("--times", type=int, default=9)
    options = parser.parse_args()
    for groups in map(int, options.groups.split(",")):
        measure(groups, options.times)


if __name__ == "__main__":
    main()
