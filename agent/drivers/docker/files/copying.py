"""Copy files into and out of a container through Docker, so that its image needs no tools.

Docker extracts as root. The agent therefore writes the archive itself, without devices or setuid bits, and sends it only once it is complete.
"""

import asyncio
import contextlib
import posixpath
import shutil
import tarfile
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import IO

import msgspec

from nomadpy.agent.drivers.base import DriverError, ExecInput, ExecOutput
from nomadpy.agent.drivers.docker.engine import DockerEngine, EngineError
from nomadpy.agent.drivers.docker.user import user_id
from nomadpy.agent.drivers.session import Put
from nomadpy.models.allocations.attach import (
    COPY_IN,
    MAX_COPY_BYTES,
    MAX_COPY_ENTRIES,
    NOT_IN_CONTAINER,
    CopiedEntry,
)

_MAX_DEPTH = 64
_TYPES = {"file": tarfile.REGTYPE, "directory": tarfile.DIRTYPE, "link": tarfile.SYMTYPE}


@dataclass(frozen=True)
class Copy:
    """One session. spool_dir: holds an upload until it is complete."""

    engine: DockerEngine
    container: str
    spool_dir: str

    async def run(self, command: list[str], inputs: AsyncIterator[ExecInput], put: Put) -> None:
        """Run COPY_IN or COPY_OUT, and emit an exit code."""
        verb, path, name = [*command, "", ""][:3]
        path, problem = f"/{path.lstrip('/')}", ""
        try:
            if path.count("/") > _MAX_DEPTH:
                raise DriverError(f"a path can have {_MAX_DEPTH} components")
            real_path = await self.engine.real_path(self.container, path)
            _check_visible(real_path, in_memory := await self._memory_mounts())
            if verb == COPY_IN:
                await self._copy_in(path, name, inputs, in_memory)
            else:
                async with contextlib.aclosing(self.engine.read_files(self.container, path)) as tar:
                    async for chunk in tar:
                        await put(ExecOutput(channel="stdout", data=chunk))
                if hidden := [mount for mount in in_memory if _is_within(mount, real_path)]:
                    warning = f"The copy omits the contents of {', '.join(hidden)}, because Docker cannot copy from memory. Use `exec` with cat."
                    await put(ExecOutput(channel="stderr", data=warning.encode()))
        except (DriverError, OSError, ValueError, msgspec.DecodeError) as error:
            is_missing = isinstance(error, EngineError) and error.answer_status == 404
            problem = NOT_IN_CONTAINER if is_missing else str(error)
            if problem.endswith("resource busy"):
                problem += "; a mounted file cannot be replaced, so edit it in the project and run `nomadpy up`"
            await put(ExecOutput(channel="stderr", data=problem.encode()))
        await put(ExecOutput(channel="exit", exit_code=1 if problem else 0))

    async def _memory_mounts(self) -> list[str]:
        facts = await self.engine.inspect(self.container)
        mounts = [row["Destination"] for row in facts.get("Mounts") or () if row["Type"] == "tmpfs"]
        mounts += facts["HostConfig"].get("Tmpfs") or ()
        resolved = [await self.engine.real_path(self.container, mount) for mount in mounts]
        return ["/dev", "/proc", "/sys", *resolved]

    async def _copy_in(
        self, path: str, name: str, inputs: AsyncIterator[ExecInput], in_memory: list[str]
    ) -> None:
        is_into = await self.engine.is_directory(self.container, path)
        directory, root = (path, name) if is_into else posixpath.split(posixpath.normpath(path))
        directory = await self.engine.real_path(self.container, directory)
        uid = await user_id(self.engine, self.container)
        # The data is on the disk twice, and the other tasks need room too.
        free_bytes = (await asyncio.to_thread(shutil.disk_usage, self.spool_dir)).free
        limit = min(MAX_COPY_BYTES, free_bytes // 3)
        with tempfile.TemporaryFile(dir=self.spool_dir) as spool:
            for _ in range(MAX_COPY_ENTRIES + 1):
                entry = msgspec.json.decode(await _receive(inputs), type=CopiedEntry)
                if entry.kind == "end":
                    spool.write(bytes(2 * tarfile.BLOCKSIZE))
                    spool.seek(0)
                    return await self.engine.write_files(self.container, directory, spool)
                if not (is_into or entry.name or entry.kind == "directory") and path.endswith("/"):
                    raise DriverError("no such directory in the container")
                if spool.tell() + entry.size > limit:
                    raise DriverError(f"this host accepts {limit >> 20} MiB in one copy")
                # Copying a directory's contents leaves the destination's owner and mode alone.
                if (member := posixpath.normpath(f"./{root}/{entry.name}")) != ".":
                    if entry.kind != "directory":
                        _check_visible(posixpath.join(directory, member), in_memory)
                    await _append(spool, _header(member, entry, uid), inputs)
        raise DriverError(f"a copy can have {MAX_COPY_ENTRIES} files")


def _check_visible(path: str, in_memory: list[str]) -> None:
    """Docker would use the directory that such a mount hides."""
    for mount in in_memory:
        if _is_within(path, mount):
            raise DriverError(
                f"{mount} is in memory, where Docker cannot copy; use `exec` with cat"
            )


def _is_within(path: str, directory: str) -> bool:
    return f"{posixpath.normpath(path)}/".startswith(f"{directory.rstrip('/')}/")


def _header(name: str, entry: CopiedEntry, uid: int) -> tarfile.TarInfo:
    if ".." in name.split("/") or "\0" in name:
        raise DriverError("a file's name leads out of the destination")
    header = tarfile.TarInfo(name)
    header.type, header.mode, header.uid = _TYPES[entry.kind], entry.mode & 0o777, uid
    header.mtime, header.linkname = entry.time_s, entry.target
    header.size = entry.size if entry.kind == "file" else 0
    return header


async def _append(
    spool: IO[bytes], header: tarfile.TarInfo, inputs: AsyncIterator[ExecInput]
) -> None:
    spool.write(header.tobuf())
    remaining = header.size
    while remaining > 0:
        remaining -= await asyncio.to_thread(spool.write, await _receive(inputs))
    if remaining:
        raise DriverError("a file is larger than announced")
    spool.write(bytes(-header.size % tarfile.BLOCKSIZE))


async def _receive(inputs: AsyncIterator[ExecInput]) -> bytes:
    if not (data := (await anext(inputs, ExecInput())).data):
        raise DriverError("the upload ended early, so nothing was copied")
    return data
