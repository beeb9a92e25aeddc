"""Find the containers and data that a Docker Compose project has on this host."""

import contextlib
import hashlib
import os
import posixpath
import stat
from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from nomadpy.agent.alloc_dir.private_paths import is_within
from nomadpy.agent.drivers.docker.policy import LABEL_PREFIX
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.nodes.compose_project import ComposeContainer, ComposeData, ComposeProject

_LABEL = "com.docker.compose."
_ACTIVE = ("running", "paused", "restarting")
_MAX_DIGESTED_BYTES = 4 << 20

Row = dict[str, Any]


def describe_project(
    project: str, containers: Sequence[Row], volumes: Sequence[Row], *, change_times: bool = False
) -> ComposeProject:
    """containers, volumes: all that the daemon lists. Blocks."""
    own = [row for row in containers if _is_of(row, project)]
    services = [row for row in own if _label(row, "oneoff") != "True"]
    # Names end in the replica number.
    services.sort(key=lambda row: (len(_name(row)), _name(row)))
    mounted = {_source(mount) for row in services for mount in _data_mounts(row)}
    data = {
        row["Name"]: _volume(row, project)
        for row in volumes
        if row["Name"] in mounted or _label(row, "project") == project
    }
    for row in services:
        for mount in _data_mounts(row):
            if mount["Type"] == "bind" and (bind := _bind(mount["Source"], row)):
                data.setdefault(bind.source, bind)
    described = []
    for _, item in sorted(data.items()):
        writers = [_name(row) for row in containers if _can_write(row, item, project)]
        scanned = _with_change_time(item) if change_times and not item.problem else item
        described.append(replace(scanned, writers=tuple(sorted(writers))))
    return ComposeProject(
        containers=tuple(_container(row, data) for row in services), data=tuple(described)
    )


def _label(row: Row, name: str) -> str:
    return str((row.get("Labels") or {}).get(_LABEL + name, ""))


def _is_of(container: Row, project: str) -> bool:
    """A job chooses its containers' labels, so it could pose as any project."""
    is_task = f"{LABEL_PREFIX}alloc_id" in (container.get("Labels") or {})
    return _label(container, "project") == project and not is_task


def _name(container: Row) -> str:
    # The longer names are the aliases of links.
    return str(min(container.get("Names") or [container["Id"]], key=len)).lstrip("/")


def _data_mounts(container: Row) -> list[Row]:
    return [
        mount
        for mount in container.get("Mounts") or ()
        if mount["Type"] == "volume" or (mount["Type"] == "bind" and mount["RW"])
    ]


def _source(mount: Row) -> str:
    return str(mount["Name"] if mount["Type"] == "volume" else mount["Source"])


def _container(row: Row, data: dict[str, ComposeData]) -> ComposeContainer:
    ports = {
        (port["PublicPort"], port["Type"])
        for port in row.get("Ports") or ()
        if port.get("PublicPort")
    }
    return ComposeContainer(
        name=_name(row),
        service=_label(row, "service"),
        running=row["State"] in _ACTIVE,
        ports=tuple(
            f"{number}/{protocol}".removesuffix("/tcp") for number, protocol in sorted(ports)
        ),
        mounts={
            posixpath.normpath(mount["Destination"]): _source(mount)
            for mount in _data_mounts(row)
            if _source(mount) in data
        },
    )


def _volume(row: Row, project: str) -> ComposeData:
    """Docker mounts a volume with options only while a container runs, so its mount point would look empty."""
    options = row.get("Options") or {}
    is_bind = bool({"bind", "rbind"}.intersection(options.get("o", "").split(",")))
    path = os.path.realpath(options.get("device", "") if is_bind else row["Mountpoint"])
    problem = ""
    if row["Driver"] != "local" or (options.get("device") and not is_bind):
        problem = "it is not a plain directory on the host"
    elif is_bind and (reason := why_not_data(path, "")):
        problem = reason
    elif not os.path.isdir(path):
        problem = f"the agent cannot find its directory {path}"
    key = _label(row, "volume") if _label(row, "project") == project else ""
    return ComposeData(
        kind="volume",
        source=row["Name"],
        path=path,
        key=key,
        problem=problem,
        created=row.get("CreatedAt", ""),
    )


def _bind(source: str, container: Row) -> ComposeData | None:
    """Return None for what holds none of the application's data, such as a socket or a system directory."""
    path = os.path.realpath(source)
    directory = _label(container, "project.working_dir")
    try:
        status = os.stat(path)
    except OSError as error:
        return ComposeData(kind="directory", source=source, path=path, problem=str(error.strerror))
    in_project = bool(directory) and is_within(path, os.path.realpath(directory))
    if stat.S_ISDIR(status.st_mode) and (in_project or not why_not_data(path, "")):
        return ComposeData(kind="directory", source=source, path=path)
    if stat.S_ISREG(status.st_mode) and (in_project or not why_not_data(f"{path}/file", "")):
        digest = ""
        if status.st_size <= _MAX_DIGESTED_BYTES:
            with open(path, "rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
        return ComposeData(kind="file", source=source, path=path, digest=digest)
    return None


def _can_write(container: Row, data: ComposeData, project: str) -> bool:
    """A monitoring agent that mounts all of `/` does not count, and the copy itself notices if it does write."""
    if container["State"] not in _ACTIVE:
        return False
    for mount in _data_mounts(container):
        if not mount["RW"]:
            continue
        if _source(mount) == data.source:
            return True
        if mount.get("Source"):
            path = os.path.realpath(mount["Source"])
            is_parent = is_within(data.path, path) and _is_of(container, project)
            if is_parent or is_within(path, data.path):
                return True
    return False


def _with_change_time(data: ComposeData) -> ComposeData:
    try:
        return replace(data, change_time=_last_change_ns(data.path))
    except OSError as error:
        return replace(data, problem=f"cannot read {error.filename}: {error.strerror}")


def _last_change_ns(root: str) -> int:
    """Return when anything in a tree was last modified. Every entry is read, because any one of them can be the newest."""
    latest_ns, pending = 0, [root]
    while pending:
        path = pending.pop()
        # Deleting an entry changes its directory, which the next scan sees.
        with contextlib.suppress(FileNotFoundError):
            status = os.lstat(path)
            # A file that is dated in the future would hide every change until then.
            latest_ns = max(latest_ns, min(status.st_mtime_ns, status.st_ctime_ns))
            if stat.S_ISDIR(status.st_mode):
                pending += (os.path.join(path, name) for name in os.listdir(path))
    return latest_ns
