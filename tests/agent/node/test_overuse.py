"""A client reports what its allocations use above their reservations, and rarely changes that report."""

import random

from nomadpy.agent.node.overuse import OveruseTracker
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.resources import (
    AllocatedMemoryResources,
    AllocatedResources,
    AllocatedTaskResources,
)
from nomadpy.models.nodes.outside_load import Load
from nomadpy.models.nodes.overuse import MAX_LISTED, OTHERS, total_of

TOTAL = Load(4000, 4000, 100_000)


def reports(samples, kind="service", *, total=TOTAL, is_early=False):
    """Return the report after each sample, which has the memory by allocation. Each reserves 64 MiB."""
    task = AllocatedTaskResources(memory=AllocatedMemoryResources(memory_mb=64))
    resources = AllocatedResources(tasks={"t": task})
    tracker = OveruseTracker()
    results = []
    for sample in samples:
        allocs = [
            Allocation(id=name, job=Job(type=kind), allocated_resources=resources)
            for name in sample
        ]
        used = {name: Load(memory=memory_mb) for name, memory_mb in sample.items()}
        tracker.add(allocs, used, total, is_early=is_early)
        results.append(tracker.report())
    return results


def test_a_new_service_counts_at_once_and_no_longer_than_it_runs():
    first, second, third = reports([{"a": 30}, {"a": 564}, {}], is_early=True)
    assert (first, second, third) == ({}, {"a": Load(memory=500)}, {})


def test_a_batch_task_counts_only_once_its_use_has_lasted():
    results = reports([{"a": 564}] * 4, "batch")
    assert results == [{}, {}, {}, {"a": Load(memory=500)}]


def test_noise_and_spikes_do_not_change_the_report():
    chance = random.Random(1)
    samples = [{"a": 2000 if turn % 10 == 9 else chance.randint(540, 600)} for turn in range(200)]
    assert len({report["a"] for report in reports(samples)}) == 1


def test_a_startup_peak_is_withdrawn():
    assert reports([{"a": 900}, *[{"a": 60}] * 4])[-1] == {}


def test_many_small_amounts_add_up():
    sample = {f"a{number}": 104 for number in range(20)}
    assert reports([sample] * 4)[-1] == {OTHERS: Load(memory=800)}


def test_a_long_list_is_cut_without_changing_its_total():
    sample = {f"a{number}": 564 for number in range(50)}
    [report] = reports([sample])
    assert len(report) == MAX_LISTED + 1
    assert total_of(report.values()).memory == 50 * 500
