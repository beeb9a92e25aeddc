"""Cleaning up a cluster's directory does not affect other clusters."""

import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest

from nomadpy.agent.drivers.isolation.cgroups import DEFAULT_PARENT, detect, task_folders
from nomadpy.agent.drivers.supervisor.process import make_cgroups, remove_cgroups
from nomadpy.demo import leftovers
from nomadpy.demo.client import until
from nomadpy.demo.leftovers import control_groups, processes_of, remove_folder
from nomadpy.runtime.entropy import SystemEntropy


def test_a_directory_with_the_same_prefix_keeps_its_processes(tmp_path: Path) -> None:
    directories = [tmp_path / name for name in ("cluster-1", "cluster-10", "cluster-1.old")]
    for directory in directories:
        (directory / "data").mkdir(parents=True)
    running = [
        subprocess.Popen(["sleep", "60"], cwd=directory / "data") for directory in directories
    ]
    try:
        assert [processes_of(directory) for directory in directories] == [
            [process.pid] for process in running
        ]
    finally:
        for process in running:
            process.kill()
            process.wait()


@pytest.mark.needs_root
def test_empty_allocation_cgroups_are_removed_with_their_cluster(
    tmp_path: Path,
) -> None:
    """A killed agent left them behind, and nothing else would remove them."""
    own_id, other_id = (SystemEntropy().uuid() for _ in range(2))
    cluster = tmp_path / "cluster"
    (cluster / "client-1/data/alloc" / own_id / "alloc/data").mkdir(parents=True)
    hierarchies = detect()
    groups = {
        alloc_id: task_folders(hierarchies, DEFAULT_PARENT, f"{alloc_id}.task.1.scope")
        for alloc_id in (own_id, other_id)
    }
    try:
        make_cgroups([*groups[own_id], *groups[other_id]])
        assert control_groups({own_id}) == sorted(map(Path, groups[own_id])) != []
        remove_folder(cluster)
        assert control_groups({own_id, other_id}) == sorted(map(Path, groups[other_id]))
    finally:
        remove_cgroups([*groups[own_id], *groups[other_id]])


@pytest.mark.needs_root
def test_containers_of_another_directory_with_the_same_name_are_left_alone(tmp_path: Path) -> None:
    clusters = [tmp_path / "one/client-1", tmp_path / "another one/client-1"]
    running = []
    try:
        for directory in clusters:
            root = directory / "alloc/root"
            root.mkdir(parents=True)
            shutil.copy("/bin/busybox", root / "sleep")
            script = 'mount --bind "$0" "$0" && exec chroot "$0" /sleep 60'
            command = ["unshare", "--mount", "sh", "-c", script, str(root)]
            running.append(subprocess.Popen(command, cwd="/", env={"PATH": os.environ["PATH"]}))
        until(
            lambda: all(
                Path(f"/proc/{p.pid}/cmdline").read_bytes()[:6] == b"/sleep" for p in running
            ),
            seconds=10,
            what="the containers",
        )
        assert [processes_of(directory) for directory in clusters] == [
            [process.pid] for process in running
        ]
    finally:
        for process in running:
            process.kill()
            process.wait()


def test_a_scan_that_outlasts_the_timeout_does_not_fail_the_cleanup(tmp_path, monkeypatch):
    process = subprocess.Popen(["sleep", "60"], cwd=tmp_path)

    def slow_scan(folder):
        if process.poll() is None:
            time.sleep(0.3)
        return processes_of(folder)

    monkeypatch.setattr(leftovers, "END_S", 0.2)
    monkeypatch.setattr(leftovers, "processes_of", slow_scan)
    leftovers.end_processes_of(tmp_path)
    assert process.wait(10) == -signal.SIGKILL
