"""What is ended with a cluster's folder is what belongs to it, and nothing of its neighbours."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from nomadpy.agent.drivers.isolation.cgroups import DEFAULT_PARENT, detect, task_folders
from nomadpy.agent.drivers.supervisor.process import make_cgroups, remove_cgroups
from nomadpy.demo.client import until
from nomadpy.demo.leftovers import control_groups, processes_of, remove_folder
from nomadpy.runtime.entropy import SystemEntropy


def test_a_folder_whose_name_begins_like_another_one_keeps_its_processes(tmp_path: Path) -> None:
    folders = [tmp_path / name for name in ("cluster-1", "cluster-10", "cluster-1.old")]
    for folder in folders:
        (folder / "data").mkdir(parents=True)
    running = [subprocess.Popen(["sleep", "60"], cwd=folder / "data") for folder in folders]
    try:
        assert [processes_of(folder) for folder in folders] == [[one.pid] for one in running]
    finally:
        for one in running:
            one.kill()
            one.wait()


def test_empty_control_groups_of_allocations_go_with_the_folder_of_their_cluster(
    tmp_path: Path,
) -> None:
    """An agent that was killed left them, and there is no one else who would."""
    mine, other = (SystemEntropy().uuid() for _ in range(2))
    cluster = tmp_path / "cluster"
    (cluster / "client-1/data/alloc" / mine / "alloc/data").mkdir(parents=True)
    found = detect()
    groups = {
        one: task_folders(found, DEFAULT_PARENT, f"{one}.task.1.scope") for one in (mine, other)
    }
    try:
        make_cgroups([*groups[mine], *groups[other]])
        assert control_groups({mine}) == sorted(map(Path, groups[mine])) != []
        remove_folder(cluster)
        assert control_groups({mine, other}) == sorted(map(Path, groups[other]))
    finally:
        remove_cgroups([*groups[mine], *groups[other]])


def test_containers_of_another_folder_with_the_same_name_are_left_alone(tmp_path: Path) -> None:
    clusters = [tmp_path / "one/client-1", tmp_path / "another one/client-1"]
    running = []
    try:
        for folder in clusters:
            root = folder / "alloc/root"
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
        assert [processes_of(folder) for folder in clusters] == [[one.pid] for one in running]
    finally:
        for one in running:
            one.kill()
            one.wait()
