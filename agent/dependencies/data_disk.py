"""Check that the disks with a client's data accept writes."""

import asyncio
import errno
import os
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from nomadpy.agent.dependencies.base import Dependency, Reading
from nomadpy.models.nodes.dependencies import ALLOCATIONS

TIMEOUT_S = 10.0
_NOT_A_FAILURE = (errno.ENOENT, errno.ENOSPC, errno.EDQUOT)
"""Some directories are created on first use, and a full disk has its own alert."""


class DataDisk:
    """The file systems of some directories."""

    def __init__(self, directories: Sequence[str]) -> None:
        self._directories = [directory for directory in directories if directory]
        # A stuck disk soon holds every thread of the default executor.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="data-disk")
        self._write: asyncio.Future[str] | None = None

    def dependencies(self) -> list[Dependency]:
        """See HasDependencies."""
        disk = Dependency(
            name="data-disk",
            title="the data disk",
            verb="stalling",
            fix="Check `dmesg` for disk errors, and `findmnt` for a read-only or missing mount.",
            probe=self._probe,
            scopes=(ALLOCATIONS,),
        )
        return [disk]

    async def _probe(self) -> Reading:
        if self._write is None or self._write.done():
            self._write = asyncio.get_running_loop().run_in_executor(self._thread, self._write_all)
        done, _ = await asyncio.wait([self._write], timeout=TIMEOUT_S)
        if not done:
            detail = f"a write below {self._directories[0]} has taken over {TIMEOUT_S:g}s"
            return Reading(problem="the data disk is not responding", detail=detail)
        if error := self._write.result():
            return Reading(problem="the data disk is not writable", detail=error)
        return Reading()

    def _write_all(self) -> str:
        """Sync a nameless file on each file system, and return the first error or "". Blocking."""
        devices = set[int]()
        for directory in self._directories:
            try:
                if (device := os.stat(directory).st_dev) not in devices:
                    devices.add(device)
                    _write_in(directory)
            except OSError as error:
                if error.errno not in _NOT_A_FAILURE:
                    return f"{directory}: {error.strerror}"
        return ""


def _write_in(directory: str) -> None:
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(b"\0")
        os.fsync(file.fileno())
