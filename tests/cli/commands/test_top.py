"""`top`, as a single table and as an interactive screen."""

import json
import sys
from typing import Any

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.commands.top.figures import Gatherer, Use
from nomadpy.cli.commands.top.table import TopRow, cells, chosen
from tests.support.cli.faking import fake_agent, run
from tests.support.cli.screen import TerminalProcess

MIB = 1 << 20


def node(identity: str, **kwargs: Any) -> dict[str, Any]:
    capacity = {"Cpu": {"CpuShares": 1000}, "Memory": {"MemoryMB": 100}}
    return {
        "ID": identity,
        "Name": identity,
        "Status": "ready",
        "NodeResources": capacity,
        **kwargs,
    }


def alloc(identity: str, job: str, node_id: str) -> dict[str, Any]:
    task = {"Cpu": {"CpuShares": 200}, "Memory": {"MemoryMB": 10}}
    row = {"ID": identity, "JobID": job, "NodeID": node_id, "NodeName": node_id}
    allocated = {"AllocatedResources": {"Tasks": {"t": task}}}
    return {**row, "Namespace": "default", "TaskGroup": "g", **allocated}


def stats(query: dict[str, str], _body: object) -> Any:
    if query["node_id"] == "n2":
        return 500, "No path to node"
    uses = {"a1": 50, "a2": 100, "b1": 20}
    usage = {k: {"CPUMHz": mhz, "MemoryBytes": MIB * mhz / 20} for k, mhz in uses.items()}
    return {"CPUTicksConsumed": 250, "Memory": {"Used": 50 * MIB}, "Allocations": usage}


ROUTES = {
    "GET /v1/jobs": [
        {"ID": name, "Namespace": "default", "ParentID": "", "Health": {"State": state}}
        for name, state in {
            "web": "healthy",
            "db": "degraded",
            "gone": "failing",
            "old": "stopped",
        }.items()
    ],
    "GET /v1/nodes": [node("n1"), node("n2"), node("n3", Status="down")],
    "GET /v1/allocations": [
        alloc("a1", "web", "n1"),
        alloc("a2", "web", "n1"),
        alloc("b1", "db", "n1"),
        alloc("c1", "far", "n2"),
    ],
    "GET /v1/client/stats": stats,
}


@pytest.fixture(autouse=True)
def _no_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nomadpy.cli.commands.top.commands._SAMPLE_GAP_S", 0)


def test_one_table_is_printed_without_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with fake_agent(ROUTES, monkeypatch) as agent:
        rows = [line.split() for line in run(capsys, "top")[1].splitlines()[1:]]
        assert rows == [
            "web default 2 150 MHz 38% 7.5 MiB 38% healthy".split(),
            "db default 1 20 MHz 10% 1.0 MiB 10% degraded".split(),
            "far default 1 - - - - -".split(),
            "gone default 0 - - - - failing".split(),
        ]
        # Down nodes are skipped, and the others are queried once per round.
        queried = [query["node_id"] for query, _ in agent.requests_to("GET /v1/client/stats")]
        assert sorted(queried) == ["n1", "n1", "n2", "n2"]
        out = run(capsys, "top", "-sort", "name", "nodes")[1].splitlines()
        assert out[1].split()[:5] == ["n1", "n1", "3", "ready", "250"]
        assert "no response" in out[2]
        (db_row,) = json.loads(run(capsys, "top", "-json", "-filter=db", "allocs")[1])
        assert (db_row["ID"], db_row["CPUMHz"], db_row["MemoryBytesGiven"]) == ("b1", 20, 10 * MIB)
        assert "Use one of: jobs, allocs, tasks, nodes" in run(capsys, "top", "x")[2]
        assert "-sort must be one of" in run(capsys, "top", "-sort=x")[2]


def test_the_task_view_lists_running_tasks_and_those_of_nodes_that_do_not_report_them(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    mixed = alloc("a1", "web", "n1")
    reserved = mixed["AllocatedResources"]["Tasks"]
    reserved["sidecar"] = reserved["finished"] = reserved["t"]
    tasks = {
        "t": {"CPUMHz": 20, "MemoryBytes": MIB},
        "sidecar": {"CPUMHz": 100, "MemoryBytes": 5 * MIB},
    }
    allocations = {
        "a1": {"CPUMHz": 120, "MemoryBytes": 6 * MIB, "Tasks": tasks},
        "b1": {"CPUMHz": 7, "MemoryBytes": MIB},
    }
    routes = {
        "GET /v1/nodes": [node("n1")],
        "GET /v1/allocations": [mixed, alloc("b1", "old", "n1")],
        "GET /v1/client/stats": {"Allocations": allocations},
    }
    with fake_agent(routes, monkeypatch):
        rows = [line.split() for line in run(capsys, "top", "tasks")[1].splitlines()[1:]]
    assert rows == [
        "a1 web g sidecar n1 100 MHz 50% 5.0 MiB 50%".split(),
        "a1 web g t n1 20 MHz 10% 1.0 MiB 10%".split(),
        "b1 old g t n1 - - - -".split(),
    ]


def test_a_large_cluster_is_polled_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [node(f"x{i}") for i in range(5)]
    monkeypatch.setattr("nomadpy.cli.commands.top.figures.MAX_ASKED", 3)
    with fake_agent({**ROUTES, "GET /v1/nodes": nodes}, monkeypatch) as agent:
        gatherer = Gatherer(Client(Settings(agent.address)))
        gatherer.round()
        gatherer.round()
        queried = [query["node_id"] for query, _ in agent.requests_to("GET /v1/client/stats")]
    # The second round starts with the nodes that the first one skipped.
    assert (len(queried), len(set(queried))) == (6, 5)


def test_rows_are_sorted_and_filtered_by_what_they_show() -> None:
    rows = [
        TopRow(n, (n,), Use(cpu, mem)) for n, cpu, mem in (("a", 1, 9), ("b", 5, 2), ("c", 5, 3))
    ]
    assert [row.identity for row in chosen(rows, "cpu")] == ["b", "c", "a"]
    assert [row.identity for row in chosen(rows, "memory")] == ["a", "c", "b"]
    assert [row.identity for row in chosen(rows, "name", "B")] == ["b"]
    assert cells(TopRow("a", ("a",), Use())) == ("a", "-", "-", "-", "-")


def test_keys_change_what_a_terminal_shows(monkeypatch: pytest.MonkeyPatch) -> None:
    with fake_agent(ROUTES, monkeypatch):
        terminal = TerminalProcess(sys.executable, "-m", "nomadpy", "top", columns=90)
        assert "3 nodes; 1 not responding, 4 running allocations" in terminal.until("jobs by cpu")
        terminal.type("t")
        terminal.until("tasks by cpu")
        terminal.type("nm")
        terminal.until("nodes by memory")
        terminal.type("a/db\r")
        assert "web" not in terminal.until("filter: db  (Esc")
        terminal.type("\x1b")
        terminal.until("q quit")
        terminal.type("q")
        terminal.until("")
        assert terminal.close() == 0
    assert terminal.raw.endswith("\x1b[?25h\x1b[?1049l")


def test_job_usage_is_shown_without_node_read_permission(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    memory = {"RSS": 4 * MIB, "Usage": 9 * MIB, "Cache": 4 * MIB}
    use = {"CpuStats": {"TotalTicks": 100}, "MemoryStats": memory}
    routes = {
        "GET /v1/nodes": (403, "Permission denied"),
        "GET /v1/allocations": [alloc("a1", "web", "n1")],
        "GET /v1/client/allocation/a1/stats": {"ResourceUsage": use},
    }
    with fake_agent(routes, monkeypatch):
        row = run(capsys, "top")[1].splitlines()[1]
    assert row.split() == "web default 1 100 MHz 50% 5.0 MiB 50% -".split()
