"""Copy the agent's data directory to another disk, and replace it with a symlink.

The original stays in use until one atomic exchange, so an interruption at any point leaves a complete directory.
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import os
import shutil
import time
from pathlib import Path
from typing import Any

from nomadpy.provisioning.host import agent, files
from nomadpy.provisioning.host.process import HostError, Report, attempt, is_installed, run

_MARKER = ".nomadpy-move"
"""Marks a target as a partial copy, which may be overwritten."""
_DIRECTORY_RECORDS = "volume-directories.json"
"""See agent/volumes/conflicts/directories.py."""
_RSYNC = ("rsync", "--archive", "--hard-links", "--acls", "--xattrs", "--sparse", "--numeric-ids")
_RSYNC_PARTIAL = (23, 24)
_LONG_S = 7 * 24 * 3600
_AT_FDCWD = -100
_RENAME_EXCHANGE = 2


def check(_report: Report, data_dir: str, state_dir: str, target: str) -> dict[str, Any]:
    """Return the fields of `MoveFacts`. Raises HostError if the move is unsafe."""
    source = Path(data_dir).resolve()
    destination = Path(target).resolve()
    if source == destination:
        return {"is_switched": True}
    _check_source(Path(data_dir), Path(state_dir))
    _check_target(source, destination)
    existing = destination if destination.exists() else destination.parent
    mount = _mounts("--target", str(existing))[-1]
    if mount["fstype"] in ("tmpfs", "ramfs"):
        raise HostError(f"{target} is in memory, so a reboot would erase it. Choose a disk.")
    size_mb = _size_mb(source)
    free_mb = (shutil.disk_usage(existing).free >> 20) + _size_mb(destination)
    if size_mb * 1.1 > free_mb:
        raise HostError(
            f"The data takes {size_mb} MiB, and needs 10% more, but {target} has only {free_mb} MiB free."
        )
    unit_file = attempt("systemctl", "show", "--value", "--property=FragmentPath", mount["target"])
    is_permanent = unit_file.stdout.strip() or mount["target"] == "/" or mount["fstype"] == "zfs"
    return {
        "size_mb": size_mb,
        "free_mb": free_mb,
        "temporary_mount": "" if is_permanent else mount["target"],
        "has_rsync": is_installed("rsync"),
    }


def copy(report: Report, data_dir: str, target: str) -> None:
    """Copy most of the data while tasks keep running."""
    source = Path(data_dir).resolve()
    destination = Path(target).resolve()
    _check_target(source, destination)
    destination.mkdir(mode=0o700, exist_ok=True)
    (destination / _MARKER).touch()
    run("sync", destination, doing="preparing the target")
    report("Copying the data while its tasks keep running")
    # Allocations have the mounts of running tasks.
    result = attempt(*_rsync(source, destination), "--exclude=/alloc", timeout_s=_LONG_S)
    if result.returncode not in (0, *_RSYNC_PARTIAL):
        raise HostError(f"Error copying the data: {result.stderr.strip()[-1000:]}")


def switch(report: Report, data_dir: str, state_dir: str, target: str) -> None:
    """Stop the agent and its tasks, finish the copy, and switch to it. The agent starts again whatever happens."""
    link = Path(data_dir)
    destination = Path(target).resolve()
    try:
        if link.resolve() != destination:
            report("Stopping the agent and its tasks")
            run("systemctl", "stop", "nomadpy", doing="stopping the agent")
            agent.clean_up(lambda _line: None)
            with (link / "agent.lock").open() as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _finish_copy(report, link, Path(state_dir), destination)
                _exchange(link, destination)
        files.remove(destination / _MARKER)
    finally:
        run("systemctl", "start", "nomadpy", doing="starting the agent")


def leftovers(_report: Report, data_dir: str) -> list[str]:
    """Return the directories that moves have replaced, and that still exist."""
    link = Path(data_dir)
    originals = {path.resolve() for path in link.parent.glob(f"{link.name}.before-move-*")}
    current = link.resolve()
    return sorted(
        str(path) for path in originals if path.exists() and not current.is_relative_to(path)
    )


def _finish_copy(report: Report, link: Path, state_dir: Path, destination: Path) -> None:
    source = link.resolve()
    _check_source(link, state_dir)
    _check_target(source, destination)
    files.remove(state_dir / _DIRECTORY_RECORDS)
    report("Copying the last changes, and comparing every file's checksum")
    _remove_outdated_links(source, destination)
    # A write through a memory mapping need not change a file's size or time.
    run(*_rsync(source, destination), "--checksum", doing="copying the data", timeout_s=_LONG_S)
    run("sync", "--file-system", destination, doing="flushing the copy", timeout_s=_LONG_S)


def _remove_outdated_links(source: Path, destination: Path) -> None:
    """Remove the copies that are hard links although their originals no longer are.

    rsync never separates them, so it would write one file's new contents into the other.
    """
    original_inodes: dict[int, int] = {}
    for directory, _, names in os.walk(destination):
        for name in names:
            path = Path(directory, name)
            status = path.lstat()
            if status.st_nlink == 1:
                continue
            try:
                original_inode = (source / path.relative_to(destination)).lstat().st_ino
            except OSError:
                path.unlink()
                continue
            if original_inodes.setdefault(status.st_ino, original_inode) != original_inode:
                path.unlink()


def _exchange(link: Path, destination: Path) -> None:
    aside = link.with_name(link.name + time.strftime(".before-move-%Y%m%d-%H%M%S"))
    aside.symlink_to(destination)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.renameat2(_AT_FDCWD, bytes(aside), _AT_FDCWD, bytes(link), _RENAME_EXCHANGE):
        reason = os.strerror(ctypes.get_errno())
        aside.unlink()
        raise HostError(f"Cannot replace {link} with a symlink: {reason}. It is still in use.")
    run("sync", link.parent, doing="flushing the switch")


def _rsync(source: Path, destination: Path) -> list[str]:
    kept = [f"--exclude=/{_MARKER}", "--exclude=/lost+found"]
    return [*_RSYNC, "--delete", "--inplace", *kept, f"{source}/", f"{destination}/"]


def _check_source(link: Path, state_dir: Path) -> None:
    source = link.resolve()
    for point in (Path(mount["target"]) for mount in _mounts()):
        is_inside = point.is_relative_to(source) and not point.is_relative_to(source / "alloc")
        if is_inside and not (point == source and link.is_symlink()):
            raise HostError(
                f"{point} is a mount point, which this command cannot move. To replace that disk, stop the agent, "
                "run `nomadpy node cleanup -force`, copy its files with `rsync -aHAXS`, and mount the new disk there."
            )
    records = state_dir / _DIRECTORY_RECORDS
    if not records.exists():
        return
    for record in json.loads(records.read_text()).values():
        if record["is_displaced"]:
            raise HostError(
                f"{record['path']} is not the directory that its tasks wrote to. See `nomadpy alerts`, and resolve that first."
            )


def _check_target(source: Path, destination: Path) -> None:
    if destination.is_relative_to(source) or source.is_relative_to(destination):
        raise HostError(
            f"{destination} overlaps the data directory {source}. Choose another directory."
        )
    if not destination.parent.is_dir():
        raise HostError(f"{destination.parent} does not exist. Mount the new disk first.")
    existing = destination if destination.exists() else destination.parent
    if existing.stat().st_dev == source.stat().st_dev:
        raise HostError(f"{destination} is on the same disk as {source}. Mount the new disk first.")
    names = set(os.listdir(destination)) if destination.exists() else set()
    if names - {"lost+found"} and _MARKER not in names:
        raise HostError(f"{destination} is not empty. Choose a new or empty directory.")
    for parent in destination.parents:
        if not parent.stat().st_mode & 0o001:
            raise HostError(
                f"Tasks of other users could not reach their files. Run: chmod o+x {parent}"
            )


def _mounts(*selection: str) -> list[dict[str, str]]:
    listing = run(
        "findmnt", "--json", "--list", "--output=TARGET,FSTYPE", *selection, doing="listing mounts"
    )
    return list(json.loads(listing)["filesystems"])


def _size_mb(path: Path) -> int:
    """Files that vanish during the scan make `du` fail, but it still prints the total."""
    output = attempt("du", "--summarize", "--one-file-system", "-m", path, timeout_s=_LONG_S).stdout
    return int(output.split()[0]) if output else 0
