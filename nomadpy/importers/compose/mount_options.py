"""Find the mount options that cannot be imported, and without which a mount means something else."""

from __future__ import annotations

import posixpath

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import Mount
from nomadpy.importers.report import NOT_TAKEN, findings
from nomadpy.importers.source import Field

_HARMLESS_MODES = frozenset("ro rw nocopy cached delegated consistent z Z private rprivate".split())
_HARMLESS_KEYS = ("consistency", "selinux", "labels")


def note_unsupported(project: Project, task: str, entry: Field, kind: str, mount: Mount) -> None:
    """Record the options that a converted `volumes` entry lost, unless it is already deployed without them."""
    options, running = (
        project.storage.unsupported.setdefault(task, []),
        project.storage.deployed.mounts.get(task),
    )
    if running is not None and (
        kind not in ("bind", "volume") or posixpath.normpath(mount.target) in running
    ):
        return
    if entry.is_text:
        modes = {*[*entry.text().split(":"), "", ""][2].split(",")} - {"", *_HARMLESS_MODES}
        options += [f"{entry.place}: {entry.path}: {mode}" for mode in sorted(modes)]
    elif kind not in ("bind", "volume", "tmpfs"):
        options.append(f"{entry.place}: {entry.path}.type")
    else:
        for propagation in ("private", "rprivate"):
            entry["bind"].accept(propagation=propagation, recursive="enabled")
        path = project.path(mount.source, entry)
        is_missing = project.inputs.list_files(path) == [] and not mount.source.startswith("/")
        harmless = _HARMLESS_KEYS if is_missing else (*_HARMLESS_KEYS, "create_host_path")
        options += _unread(entry, harmless)


def note_unsupported_volume(project: Project, task: str, name: str, definition: Field) -> None:
    """Record the options that a new volume lost. Without them, an NFS share becomes an empty directory."""
    if not project.storage.deployed.generation(name):
        project.storage.unsupported.setdefault(task, []).extend(_unread(definition, _HARMLESS_KEYS))


def _unread(field: Field, harmless: tuple[str, ...]) -> list[str]:
    return [
        f"{finding.place}: {finding.path}"
        for finding in findings([field], {})
        if finding.kind == NOT_TAKEN and finding.path != field.path
        if (key := finding.path.rpartition(".")[2]) not in harmless and not key.startswith("x-")
    ]
