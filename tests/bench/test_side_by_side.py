"""The side-by-side benchmark compares medians, and runs on real agents with tiny sizes."""

import subprocess
import sys
from pathlib import Path

import pytest

from bench.comparison import Direction, Measurement
from bench.products import Product
from bench.side_by_side import compare
from bench.start import nomadpy

TINY = ["--seconds=1", "--nodes=3", "--jobs=2", "--large-job=20"]
TINY += ["--tasks=2", "--idle-seconds=0.1", "--drivers=raw_exec"]


def test_products_alternate_and_the_ratio_compares_medians_in_the_better_direction():
    values = {"ours": iter([40, 10, 30]), "other": iter([10, 20, 15])}
    order = []

    def work(product):
        order.append(product.name)
        value = next(values[product.name])
        return [Measurement("work", better.name, value, better) for better in Direction]

    table = compare(work, Product("other", ""), Product("ours", ""), rounds=3)
    assert order == ["ours", "other", "other", "ours", "ours", "other"]
    assert table.splitlines()[2:] == [
        "| work | HIGHER | 15 (10 to 20) | 30 (10 to 40) | 2.00 |",
        "| work | LOWER | 15 (10 to 20) | 30 (10 to 40) | 0.50 |",
        "| work | NEITHER | 15 (10 to 20) | 30 (10 to 40) | - |",
    ]


def ratios(*arguments):
    done = subprocess.run(
        [sys.executable, "-m", "bench.side_by_side", *TINY, *arguments],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    rows = [line.strip("| ").split(" | ") for line in done.stdout.splitlines() if " | " in line]
    return {(row[0], row[1]): row[-1] for row in rows}


@pytest.mark.long
@pytest.mark.real_time
def test_three_servers_are_compared_with_nomad():
    results = ratios("writes", "registrations", "reads", "large-job", "--servers=3")
    assert float(results["Variable writes, 64 clients", "writes/s"]) >= 0
    assert float(results["2 jobs of 10, 16 clients, until placed", "placements/s"]) >= 0
    assert float(results["Scheduling paused, distinct jobs, 16 clients", "registrations/s"]) > 0
    assert float(results["Read all jobs", "reads per CPU second"]) >= 0
    assert float(results["One large job", "server CPU µs per placement"]) >= 0


@pytest.mark.long
@pytest.mark.real_time
def test_clients_are_compared_with_another_nomadpy():
    results = ratios("tasks", "idle", f"--baseline={nomadpy()}")
    assert float(results["Start 2 raw_exec tasks", "CPU ms per task"]) >= 0
    assert float(results["Client with 2 raw_exec tasks", "PSS, MiB"]) > 0


@pytest.mark.long
@pytest.mark.real_time
def test_one_host_is_compared_with_swarm():
    results = ratios("swarm")
    assert float(results["Replace 2 containers, 2 at a time", "s"]) > 0
    assert float(results["Restart a killed container", "s"]) > 0
