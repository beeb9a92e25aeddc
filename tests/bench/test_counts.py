"""Call counts repeat from run to run, and an increase fails the comparison."""

import json
import sys

import pytest

from bench import counts
from bench.counted_paths import PATHS
from nomadpy.api.dispatch import Entry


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
    assert [name for name, count in paths.items() if not count["log_entries"]] == ["job_read"]
