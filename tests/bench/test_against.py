"""With --against, benchmarks repeat their work on a second server and print both results. Real servers, tiny sizes."""

import argparse
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.placement import Target, servers, simulated_nodes

ROOT = Path(__file__).parents[2]
pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@contextmanager
def other_server(directory: Path, shape: str, count: int) -> Iterator[Target]:
    """An externally started server with registered simulated nodes."""
    nodes = argparse.Namespace(nodes=count, shape=shape, mode="static")
    with (
        servers(directory, 1) as (target, addresses, flags),
        simulated_nodes(nodes, addresses, flags),
    ):
        yield target


def bench(name: str, *arguments: str, status: int = 0) -> str:
    """Run a bench and return what it prints."""
    done = subprocess.run(
        [sys.executable, "-m", f"bench.{name}", *arguments],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == status, done.stdout
    return done.stdout


def table(text: str) -> list[list[str]]:
    """The rows of the one table, as cells."""
    lines = [line for line in text.splitlines() if line.startswith("|")]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return [row for row in rows if not re.fullmatch("-+", row[0])]


def test_placement_is_measured_on_both_servers_in_one_run(tmp_path: Path) -> None:
    with other_server(tmp_path, "big", 3) as other:
        text = bench(
            *("placement", "--nodes=3", "--big=20", "--jobs=4", "--count=2", "--clients=2"),
            f"--against={other.base}",
        )
    heads, *rows = table(text)
    assert heads == ["workload", "figure", "nomadpy", other.base]
    assert {row[0] for row in rows} == {
        "1 batch job x 20",
        "1 service job x 20",
        "4 jobs x 2, 2 clients",
    }
    for _, metric, local, external in rows:
        assert float(local.replace(",", "")) >= 0
        if metric.startswith("server "):
            # The other server's PID was not provided.
            assert external == "-"
        else:
            assert float(external.replace(",", "")) > 0


def test_the_other_servers_process_is_measured_when_it_is_named(tmp_path: Path) -> None:
    with other_server(tmp_path, "big", 2) as other:
        text = bench(
            *("placement", "--nodes=2", "--big=5", "--jobs=2", "--count=1", "--clients=1"),
            *(f"--against={other.base}", f"--against-pid={other.pids[0]}"),
        )
    memory = [row[3] for row in table(text) if row[1] == "server RSS MB"]
    assert len(memory) == 3
    assert all(float(cell) > 1 for cell in memory)


def test_packing_is_measured_on_both_servers_in_one_run(tmp_path: Path) -> None:
    with other_server(tmp_path, "hetero", 4) as other:
        text = bench(
            *("packing", "--nodes=4", "--seeds=11,21", "--algorithms=binpack"),
            f"--against={other.base}",
        )
    heads, local, external = table(text)
    assert [local[0], external[0]] == ["binpack", other.base]
    assert len(heads) == len(local) == len(external)
    # Jobs and node sizes match, but tie-breaking between equal nodes can differ on so few nodes.
    for row in (local, external):
        cpu, memory = (float(share) for share in re.findall(r"([\d.]+)%", row[1]))
        assert 10 < cpu <= 100
        assert 10 < memory <= 100
        assert re.fullmatch(r"\d \(\d\); \d", row[3])


def test_options_unsupported_with_against_are_rejected(tmp_path: Path) -> None:
    text = bench("fragmentation", f"--trace={tmp_path}", "--against=http://x:1", status=2)
    assert "only this product's jobs can say" in text
    for name in ("placement", "packing"):
        assert "takes http://HOST:PORT" in bench(name, "--against=https://x:1", status=2)


def test_reads_are_measured_on_both_servers_in_one_run(tmp_path: Path) -> None:
    with other_server(tmp_path, "big", 3) as other:
        text = bench(
            *("reads", "--nodes=3", "--jobs=3", "--count=2", "--seconds=0.1", "--only=/v1/jobs"),
            *(f"--against={other.base}", f"--against-pid={other.pids[0]}"),
        )
    heads, *rows = table(text)
    assert heads == ["GET", "nomadpy", other.base]
    assert [row[0] for row in rows] == ["/v1/jobs", "/v1/jobs?per_page=100"]
    assert all(float(cell.replace(",", "")) > 1 for row in rows for cell in row[1:])


@pytest.mark.parametrize(
    ("arguments", "last"),
    [
        (["million"], "garbage collection"),
        pytest.param(["nodes", "--seconds=1"], "nothing changes", marks=pytest.mark.long),
        pytest.param(
            ["storms", "--burst=3", "--watches=3"],
            "their 3 clients disconnect",
            marks=pytest.mark.long,
        ),
    ],
)
def test_each_scale_scenario_completes(arguments: list[str], last: str) -> None:
    rows = table(bench("scale", *arguments, "--servers=1", "--nodes=4", "--jobs=2", "--count=3"))
    assert rows[-1][0] == last
    assert {row[-1] for row in rows[1:]} == {"0"}
