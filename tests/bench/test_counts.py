"""Call counts repeat from run to run, and an increase fails the comparison."""

import json
import subprocess
import sys

import pytest

from bench import budgets, counts
from bench.counted_paths import PATHS
from nomadpy.api.dispatch import Entry
from nomadpy.fsm.formats import needs_finalization


@pytest.fixture
def run(monkeypatch, capsys):
    monkeypatch.setattr(counts, "WARMUP_OPERATIONS", 4)
    monkeypatch.setattr(counts, "OPERATIONS", 16)
    monkeypatch.setattr(counts.logs, "configure", lambda *_, **__: None)

    def main(*arguments):
        monkeypatch.setattr(sys, "argv", ["counts", *map(str, arguments)])
        counts.main()
        return capsys.readouterr().out

    return main


@pytest.mark.slow
def test_added_calls_fail_the_comparison_and_are_named(run, tmp_path, monkeypatch, capsys):
    saved = tmp_path / "counts.json"
    run("job_read", "--save", saved)
    assert "| job_read |" in run("job_read", "--compare", saved, "--tolerance=10")

    answer = Entry.answer

    def slower(*arguments):
        for _ in range(100):
            json.loads("0")
        return answer(*arguments)

    monkeypatch.setattr(Entry, "answer", slower)
    with pytest.raises(SystemExit, match="more than 10%: job_read"):
        run("job_read", "--compare", saved, "--tolerance=10")
    assert "+100.0  json/__init__.py:loads" in capsys.readouterr().out


@pytest.mark.real_time
def test_calls_modules_and_processes_are_within_their_budgets():
    command = [sys.executable, "-m", "bench.counts", "--budgets"]
    done = subprocess.run(command, cwd=budgets.FILE.parents[1], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "| processes.idle_host |" in done.stdout


@pytest.mark.slow
def test_ten_more_calls_per_read_exceed_the_budget(run, monkeypatch):
    monkeypatch.setattr(counts, "OPERATIONS", 256)
    run("--budgets", "job_read")
    answer = Entry.answer

    def slower(*arguments):
        for _ in range(10):
            needs_finalization("", 2, 1)
        return answer(*arguments)

    monkeypatch.setattr(Entry, "answer", slower)
    with pytest.raises(SystemExit, match=r"over its budget .* `job_read = \d+`"):
        run("--budgets", "job_read")


def test_more_processes_a_missing_budget_and_an_empty_count_are_errors():
    assert len(budgets.check({"processes.idle_host": 9, "calls.new": 1, "modules.agent": 0})) == 3


def test_counts_of_another_cluster_size_are_rejected(run, tmp_path, capsys):
    saved = tmp_path / "counts.json"
    saved.write_text(json.dumps({"python": "3.11", "servers": 3, "paths": {}}))
    with pytest.raises(SystemExit):
        run("--compare", saved)
    assert "with --servers 3, but this run" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("servers", [1, 3])
def test_every_path_runs_and_only_writes_reach_the_log(run, tmp_path, servers):
    saved = tmp_path / "counts.json"
    run("--servers", servers, "--save", saved)
    paths = json.loads(saved.read_text())["paths"]
    assert list(paths) == list(PATHS)
    assert [name for name, count in paths.items() if not count["log_entries"]] == [
        "job_read",
        "job_list",
        "allocation_list",
    ]
