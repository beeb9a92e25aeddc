"""Copy files between this machine and a service's containers, with the path rules of `docker cp`."""

import os
import posixpath
import re
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError, if_interrupted
from nomadpy.api_client.routes.task_exec import CommandError, stream
from nomadpy.models.allocations.attach import (
    COPY_IN,
    COPY_OUT,
    MAX_COPY_BYTES,
    MAX_COPY_ENTRIES,
    NOT_IN_CONTAINER,
    CopiedEntry,
)
from nomadpy.runtime.files.presence import exists
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.deployed import mounts_of
from nomadpy.stacks.one_off import Service
from nomadpy.stacks.operations.services import find_service, running_instances

_REMOTE = re.compile(r"([^./:][^:]*):(.+)", re.DOTALL)
_CHUNK_BYTES = 32 * 1024
_MAX_DOWNLOADS = 50
"""A directory with more entries is saved as a whole."""


def require_container(service: Service) -> None:
    """Raise CliError unless the service's driver has the commands of models/allocations/attach.py."""
    if (driver := service.task["Driver"]) not in ("docker", "podman"):
        raise CliError(f"This needs a container, but the service uses the {driver} driver.")


@if_interrupted(
    "Some files or instances may already have the copy. Run the command again to finish."
)
def copy_files(
    client: Client, stack: str, source: str, destination: str, index: int | None = None
) -> None:
    """Copy from or to SERVICE:PATH. Nothing is written until a transfer is complete. Raises CliError."""
    outward, inward = _REMOTE.fullmatch(source), _REMOTE.fullmatch(destination)
    if (
        not (remote := outward or inward)
        or (outward and inward)
        or {"", "-"} & {source, destination}
    ):
        raise UsageError("Specify one SERVICE:PATH and one local path, as in web:/app/log.txt ./")
    service, name = (
        find_service(client, stack, remote[1]),
        _base_name(remote[2] if outward else source),
    )
    require_container(service)
    allocs, task = running_instances(client, service, index), service.task["Name"]
    try:
        for alloc in allocs[:1] if outward else allocs:
            if outward:
                archive = stream(client, alloc["ID"], task, [COPY_OUT, remote[2]], warns=True)
                save_archive(client, archive, name, destination)
            else:
                path = posixpath.normpath(posixpath.join("/", remote[2], name))
                if os.path.isdir(source) and _touches_volume(service, path):
                    _keep_replaced(client, alloc["ID"], task, source, path)
                messages = _messages(client, source)
                list(stream(client, alloc["ID"], task, [COPY_IN, remote[2], name], messages))
            client.report(one_line(f"Copied {source} to {destination} ({alloc['Name']})"))
    except (CommandError, OSError, tarfile.TarError) as error:
        raise CliError(one_line(f"Cannot copy {source} to {destination}: {error}.")) from error


def _touches_volume(service: Service, path: str) -> bool:
    mounts = mounts_of(service.job).get(service.task["Name"], {})
    return any(
        posixpath.commonpath([path, target]) in (path, target)
        for target, backing in mounts.items()
        if backing.kind == "volume" and not backing.read_only and target.startswith("/")
    )


def _keep_replaced(client: Client, alloc_id: str, task: str, source: str, path: str) -> None:
    """Download what a directory's entries would overwrite at a container path. Raises CommandError and OSError."""
    names = sorted(os.listdir(source))
    wanted = [path] if len(names) > _MAX_DOWNLOADS else [f"{path}/{name}" for name in names]
    state_dir = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    parent = Path(state_dir, "nomadpy", "replaced")
    parent.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"{task}-{alloc_id[:8]}-", dir=parent))
    for remote in wanted:
        archive = directory / f"{posixpath.basename(remote) or 'root'}.tar"
        try:
            with archive.open("wb") as file:
                file.writelines(stream(client, alloc_id, task, [COPY_OUT, remote]))
        except CommandError as error:
            archive.unlink()
            if NOT_IN_CONTAINER not in str(error):
                raise
    if any(directory.iterdir()):
        client.report(one_line(f"Saved the files that this replaces at {path} in {directory}"))
    else:
        directory.rmdir()


def _base_name(path: str) -> str:
    name = path.rstrip("/").rpartition("/")[2]
    return "." if name in ("", "..") else name


def _messages(client: Client, source: str) -> Iterator[bytes]:
    pending = [("", os.path.realpath(source))]
    try:
        while pending:
            name, path = pending.pop()
            status = os.lstat(path)
            facts = name, status.st_mode, int(status.st_mtime)
            if stat.S_ISDIR(status.st_mode):
                yield msgspec.json.encode(CopiedEntry("directory", *facts))
                pending += [(f"{name}/{child}", f"{path}/{child}") for child in os.listdir(path)]
            elif stat.S_ISLNK(status.st_mode):
                yield msgspec.json.encode(CopiedEntry("link", *facts, target=os.readlink(path)))
            elif stat.S_ISREG(status.st_mode):
                yield msgspec.json.encode(CopiedEntry("file", *facts, status.st_size))
                yield from _chunks(path, status.st_size)
            elif name:
                client.warn(one_line(f"Skipping {path}, which is not a regular file."))
            else:
                raise OSError("it is not a regular file")
    except (OSError, UnicodeError) as error:
        raise CliError(
            one_line(f"Nothing was copied, because {source} cannot be read: {error}")
        ) from error
    yield msgspec.json.encode(CopiedEntry("end"))


def _chunks(path: str, remaining: int) -> Iterator[bytes]:
    with open(path, "rb") as file:
        while remaining:
            if not (chunk := file.read(min(remaining, _CHUNK_BYTES))):
                raise OSError(f"{path} was truncated during the copy")
            remaining -= len(chunk)
            yield chunk


def save_archive(client: Client, chunks: Iterable[bytes], name: str, destination: str) -> None:
    """Store a container's file or directory, called `name`. Its links are never followed. Raises OSError, TarError."""
    target = Path(destination).resolve()
    directory, target = (target, target / name) if target.is_dir() else (target.parent, target)
    if not directory.is_dir():
        raise OSError(f"there is no directory {directory}")
    with (
        tempfile.TemporaryDirectory(prefix=".nomadpy-cp-", dir=directory) as staging,
        tempfile.TemporaryFile(dir=staging) as spool,
    ):
        for chunk in chunks:
            if spool.tell() + spool.write(chunk) > MAX_COPY_BYTES:
                raise OSError(f"it exceeds {MAX_COPY_BYTES >> 30} GiB")
        spool.seek(0)
        with tarfile.open(fileobj=spool, mode="r:") as archive:
            _extract(client, archive, staged := Path(staging, "copy"))
            # `tarfile` takes a missing or damaged header for the end.
            spool.seek(archive.offset)
            if spool.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
                raise OSError("the download ended early, so try again")
        if destination.endswith("/") and not (os.path.isdir(destination) or staged.is_dir()):
            raise OSError(f"there is no directory {destination}")
        if staged.is_symlink():
            raise OSError(f"it is a link to {os.readlink(staged)}, so copy that path")
        _merge(staged, target)


def _extract(client: Client, archive: tarfile.TarFile, root: Path) -> None:
    """The first member becomes `root`. Every other one must be new, and directly in a directory that this has created."""
    directories: dict[PurePosixPath, Path] = {}
    files: dict[PurePosixPath, Path] = {}
    for position, member in enumerate(archive):
        name = PurePosixPath(member.name)
        if position >= MAX_COPY_ENTRIES:
            raise OSError(f"it has more than {MAX_COPY_ENTRIES} files")
        if position and name.parent not in directories:
            raise OSError(f"the name {member.name} leads out of the destination")
        path = directories[name.parent] / name.name if position else root
        if member.isdir():
            path.mkdir(member.mode & 0o777 | 0o700)
            directories[name] = path
        elif member.issym():
            path.symlink_to(member.linkname)
        elif member.islnk() and PurePosixPath(member.linkname) in files:
            path.hardlink_to(files[PurePosixPath(member.linkname)])
        elif member.isreg() and (data := archive.extractfile(member)):
            with path.open("xb") as file:
                shutil.copyfileobj(data, file)
            path.chmod(member.mode & 0o755)
            os.utime(path, (member.mtime, member.mtime))
            files[name] = path
        else:
            client.warn(one_line(f"Skipping {member.name}, which is not a regular file."))


def _merge(source: Path, target: Path) -> None:
    pending = [(source, target)]
    for old, new in pending:
        if all(path.is_dir() and not path.is_symlink() for path in (old, new)):
            pending += [(child, new / child.name) for child in old.iterdir()]
        elif exists(new) and not (new.is_file() or new.is_dir()):
            raise OSError(f"{new} is not a regular file")
        else:
            old.replace(new)
