"""Cleanup after a killed kit touches only the kit's resources."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
from jepsen_style import undo


def _note(notes: Path, run: undo.Run) -> Path:
    notes.mkdir(exist_ok=True)
    file = notes / f"{run.pid}-{run.started}.json"
    file.write_bytes(msgspec.json.encode(run))
    return file


def test_heal_cleans_up_dead_runs_but_not_live_ones(tmp_path: Path) -> None:
    notes, leftover, other = (
        tmp_path / n for n in ("notes", "nomadpy-jepsen-a", "nomadpy-jepsen-b")
    )
    leftover.mkdir()
    other.mkdir()
    sleeper = subprocess.Popen(["sleep", "600"], cwd=leftover)
    os.kill(sleeper.pid, 19)
    gone = subprocess.Popen([sys.executable, "-c", ""])
    gone.wait()
    _note(notes, undo.Run(gone.pid, 1, [undo.Undo("folder", str(leftover))]))
    start_time = undo.started(os.getpid())
    alive = _note(notes, undo.Run(os.getpid(), start_time, [undo.Undo("folder", str(other))]))
    assert undo.heal(notes) == [undo.Undo("folder", str(leftover))]
    assert sleeper.wait(5) == -9
    assert not leftover.exists()
    assert alive.exists()
    assert other.exists()


def test_heal_detects_pid_reuse(tmp_path: Path) -> None:
    notes, leftover = tmp_path / "notes", tmp_path / "nomadpy-jepsen-a"
    leftover.mkdir()
    _note(notes, undo.Run(os.getpid(), 1, [undo.Undo("folder", str(leftover))]))
    assert undo.heal(notes) == [undo.Undo("folder", str(leftover))]
    assert not leftover.exists()


def test_heal_reads_the_notes_of_earlier_versions(tmp_path: Path) -> None:
    notes, leftover = tmp_path / "notes", tmp_path / "nomadpy-jepsen-a"
    notes.mkdir()
    leftover.mkdir()
    file = notes / f"{os.getpid()}.json"
    file.write_bytes(msgspec.json.encode([undo.Undo("folder", str(leftover))]))
    assert undo.heal(notes) == []
    # The file is older than this process, which therefore is not the one that wrote it.
    os.utime(file, (1_000_000_000, 1_000_000_000))
    assert undo.heal(notes) == [undo.Undo("folder", str(leftover))]


def test_heal_keeps_notes_for_resources_still_in_a_cluster(tmp_path: Path) -> None:
    entry = undo.Undo("written", "register 20260101T000000-000 127.0.0.1:4646")
    note = _note(tmp_path / "notes", undo.Run(os.getpid(), 1, [entry]))
    removals: list[str] = []

    def remove(name: str) -> bool:
        removals.append(name)
        return len(removals) > 1

    assert undo.heal(tmp_path / "notes", remove_written=remove) == []
    assert note.exists()
    assert undo.heal(tmp_path / "notes", remove_written=remove) == [entry]
    assert not note.exists()
    assert removals == [entry.name] * 2


def test_heal_ignores_foreign_resources(tmp_path: Path) -> None:
    notes, unrelated = tmp_path / "notes", tmp_path / "precious"
    unrelated.mkdir()
    link = tmp_path / "nomadpy-jepsen-link"
    link.symlink_to(unrelated)
    older = subprocess.Popen(["sleep", "600"], cwd=unrelated)
    entries = [
        undo.Undo("folder", str(unrelated)),
        undo.Undo("folder", str(link)),
        undo.Undo("mount", "/proc"),
        undo.Undo("netns", "theirs"),
        undo.Undo("link", "lo"),
        undo.Undo("cgroup", "/sys/fs/cgroup"),
    ]
    _note(notes, undo.Run(os.getpid(), 1, entries))
    messages: list[str] = []
    try:
        assert undo.heal(notes, messages.append) == []
        assert older.poll() is None
    finally:
        older.kill()
        older.wait()
    assert len(messages) == len(entries)
    assert unrelated.exists()


def test_a_process_that_is_older_than_the_run_is_left_alone(tmp_path: Path) -> None:
    leftover = tmp_path / "nomadpy-jepsen-a"
    leftover.mkdir()
    older = subprocess.Popen(["sleep", "600"], cwd=leftover)
    try:
        undo.undo([undo.Undo("folder", str(leftover))], undo.started(older.pid) + 1)
        assert older.poll() is None
    finally:
        older.kill()
        older.wait()


def test_undo_tolerates_missing_mounts_and_cgroups(tmp_path: Path) -> None:
    undo.undo(
        [
            undo.Undo("mount", str(tmp_path / "no-mount")),
            undo.Undo("cgroup", str(tmp_path / "no-cgroup")),
            undo.Undo("netns", "nj-no-such"),
            undo.Undo("link", "nj-no-such"),
            undo.Undo("folder", str(tmp_path / "no-folder")),
        ]
    )
