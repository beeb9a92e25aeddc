"""Import a Compose service's volumes, secrets, and configs."""

from __future__ import annotations

import os.path
import posixpath
import re
from typing import NamedTuple

from nomadpy.importers.compose.project import Project
from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.model import Container, File, Mount, Secret, slug
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field

MAX_CARRIED_BYTES = 16 * 1024
"""A mounted file up to this size is copied to the nodes."""
MAX_COPIED_BYTES = 32 * 1024
"""The same for a project directory, with Compose's semantics."""
_PLACEHOLDERS = frozenset((".gitkeep", ".keep", ".gitignore"))
"""Files that only keep an empty directory in git."""
_CLOCK_FILES = ("/etc/localtime", "/etc/timezone")
_FOLDERS = {"configs": "/", "secrets": "/run/secrets"}
_SIZE = re.compile(r"(\d{1,15}(?:\.\d+)?) ?([kmgt]?)(?:i?b)?", re.IGNORECASE | re.ASCII)


class _Copy(NamedTuple):
    """A project directory that is copied to the nodes."""

    target: str
    files: list[File]


def size_bytes(field: Field) -> int:
    """A size as Docker writes it, in units of 1024; 0 without one."""
    found = _SIZE.fullmatch(field.text("0").strip())
    if found is None:
        raise field.invalid("a size such as 512M or 1.5gb")
    return int(float(found[1]) * (1 << 10 * " kmgt".index(found[2].lower() or " ")))


def add_storage(project: Project, service: Field, container: Container) -> None:
    """Add what the service mounts. Of two mounts at one path the later one counts."""
    in_memory = {one.partition(":")[0]: one for one in service["tmpfs"].texts()}
    container.options["tmpfs"] = list(in_memory.values())
    found = [_volume(project, entry, container) for entry in _last_at_each_path(service, "volumes")]
    for section in _FOLDERS:
        found += [_file(project, section, entry) for entry in _last_at_each_path(service, section)]
    by_target = {one.target: one for one in found if one is not None}
    container.files = [one for one in by_target.values() if isinstance(one, File)]
    container.mounts = [one for one in by_target.values() if isinstance(one, Mount)]
    container.files += [
        file for one in by_target.values() if isinstance(one, _Copy) for file in one.files
    ]


def _last_at_each_path(service: Field, section: str) -> list[Field]:
    """A replaced entry is not read: its volume need not be declared, and its file need not exist."""
    by_path: dict[str, Field] = {}
    for entry in service[section]:
        path = posixpath.normpath(_target(section, entry))
        if path in by_path:
            by_path[path].read = True
        by_path[path] = entry
    return list(by_path.values())


def _target(section: str, entry: Field) -> str:
    if section == "volumes":
        return _short(entry)[1] if entry.is_text else entry["target"].required()
    name = entry.text() if entry.is_text else entry["target"].text(entry["source"].required())
    return posixpath.join(_FOLDERS[section], name)


def _volume(project: Project, entry: Field, container: Container) -> Mount | File | _Copy | None:
    if entry.is_text:
        source, target, modes = _short(entry)
        if modes - {"ro", "rw", "nocopy", "cached", "delegated", "consistent"}:
            entry.differs("only the ro and rw options are imported")
        read_only, no_copy = "ro" in modes, "nocopy" in modes
        kind = "bind" if source.startswith((".", "/", "~")) else "volume"
    else:
        kind, source = entry["type"].text("volume"), entry["source"].text()
        target, read_only = entry["target"].required(), entry["read_only"].flag()
        entry["bind"].accept(create_host_path="true")
        no_copy = entry["volume"]["nocopy"].flag()
    if kind == "bind":
        return _bind(project, entry, Mount("host", source, target, read_only))
    if kind == "tmpfs":
        size = size_bytes(entry["tmpfs"]["size"])
        container.options["tmpfs"].append(f"{target}:size={size}" if size else target)
    elif kind != "volume":
        entry.skip("only volume, bind, and tmpfs mounts are supported")
    elif not source:
        entry.skip("anonymous volumes are not created; the files stay in the container")
    else:
        volume = project.declared("volumes", source, entry)
        volume.accept(driver="local")
        name = volume["name"].text()
        if _is_external(volume):
            volume.differs("a node must have a host volume with this name")
            if not volume["external"].is_text:
                name = volume["external"]["name"].text(name)
            return Mount("external", name or source, target, read_only)
        ours = slug(name) if name else project.scoped(source)
        original = name or f"{project.inputs.name}_{source}"
        return Mount("volume", ours, target, read_only, original, seeded=not (no_copy or read_only))
    return None


def _short(entry: Field) -> tuple[str, str, set[str]]:
    parts = entry.text().split(":")
    source, target, *rest = parts if len(parts) > 1 else ["", *parts]
    if len(rest) > 1 or not target.startswith("/"):
        raise entry.invalid("[SOURCE:]/PATH[:ro] with Linux paths")
    return source, target, set(rest[0].split(",")) if rest else set()


def _bind(project: Project, entry: Field, mount: Mount) -> Mount | File | _Copy:
    path, as_compose = project.path(mount.source, entry), project.inputs.compose_semantics
    is_local = not mount.source.startswith("/") or (as_compose and path in _CLOCK_FILES)
    size = project.inputs.size(path) if is_local else None
    in_project = as_compose and size is None and mount.source.startswith(".")
    if in_project and (found := _project_directory(project, entry, mount._replace(source=path))):
        return found
    if size is None or size > MAX_CARRIED_BYTES:
        entry.differs(NEEDS_VOLUMES)
        if as_compose and is_local:
            entry.remarks.append(
                (NOT_TAKEN, "its contents are not copied to the node; add them to the image")
            )
        elif path.endswith("/docker.sock"):
            entry.differs(
                "the socket shows only one node's containers, without addresses or Compose labels"
            )
        return mount._replace(source=os.path.abspath(path))
    if not mount.read_only:
        entry.differs("the container gets a read-only copy of the file")
    return _carried(mount.target, project.inputs.content(path, entry))


def _carried(target: str, content: bytes) -> File:
    # It may be a key or a script, so it is kept as a secret and may be executed.
    return File(
        target, Secret(f"file{target}", content), 0o755 if content.startswith(b"#!") else 0o644
    )


def _project_directory(project: Project, entry: Field, mount: Mount) -> Mount | _Copy | None:
    """Return a volume for a missing or empty directory, a copy of a small one, and otherwise None."""
    names = project.inputs.list_files(mount.source)
    if names is None:
        return None
    if _PLACEHOLDERS.issuperset(names):
        relative = os.path.relpath(mount.source, project.folder)
        volume = project.scoped(f"dir-{relative}")
        entry.differs(
            f'the directory is missing or empty, so its data is kept in the volume "{volume}"'
        )
        return mount._replace(kind="volume", source=volume, original=relative)
    files, total = [], 0
    for name in names:
        path = os.path.join(mount.source, name)
        total += project.inputs.size(path) or 0
        if total > MAX_COPIED_BYTES:
            return None
        content = project.inputs.content(path, entry)
        if b"\0" in content and not mount.read_only:
            # Probably a database, whose changes must not be lost.
            return None
        files.append(
            _carried(posixpath.join(mount.target, name), content)._replace(copied_with=mount)
        )
    if not mount.read_only:
        entry.differs("the container gets a copy of the directory, and its changes are not kept")
    return _Copy(mount.target, files)


def _is_external(declared: Field) -> bool:
    external = declared["external"]
    return external.flag() if external.is_text else bool(external)


def _file(project: Project, section: str, entry: Field) -> File:
    name = (entry if entry.is_text else entry["source"]).required()
    held = _content(project, project.declared(section, name, entry))
    content = (
        Secret(name, held, f"{section}.{name}") if section == "secrets" or held is None else held
    )
    target = _target(section, entry)
    if entry.is_text:
        return File(target, content, 0o444)
    uid, gid = (entry[key].integer() if entry[key] else None for key in ("uid", "gid"))
    return File(target, content, entry["mode"].file_mode(0o444), uid, gid)


def _content(project: Project, declared: Field) -> bytes | None:
    declared.ignore("name")
    if _is_external(declared):
        return None
    if declared["content"]:
        return declared["content"].text().encode()
    if variable := declared["environment"].text():
        if variable not in project.variables:
            raise declared.error(f"requires the variable {variable}; set it or add it to .env")
        return os.fsencode(project.variables[variable])
    file = declared["file"]
    return project.inputs.content(project.path(file.required(), file), file)
