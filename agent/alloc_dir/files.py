"""The allocation file API: list, stat, read and follow files.

Paths are relative to the allocation directory and must stay inside it, whatever symlinks a task creates. A file is
first opened with O_PATH, which has no side effects. It is read only if the kernel confirms that it is a regular
file inside the directory and not a secret.
"""

import asyncio
import errno
import os
import posixpath
import stat
from collections.abc import AsyncIterator
from pathlib import Path

from nomadpy.models import gotime
from nomadpy.models.allocations.reserved_directories import AGENT_FOLDERS
from nomadpy.models.nodes.stats import AllocFileInfo, StreamFrame
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError, InvalidRequestError, NotFoundError

FRAME_BYTES = 64 * 1024
POLL_S = 0.2
HEARTBEAT_S = 1.0
FILE_DELETED = "file deleted"
FILE_TRUNCATED = "file truncated"

_SNIFF_BYTES = 512
_TYPES = (
    (b"%PDF-", "application/pdf"),
    (b"\x1f\x8b\x08", "application/x-gzip"),
    (b"\x89PNG\r\n\x1a\n", "image/png"),
    (b"GIF87a", "image/gif"),
    (b"GIF89a", "image/gif"),
    (b"\xff\xd8\xff", "image/jpeg"),
    (b"PK\x03\x04", "application/zip"),
    (b"<?xml", "text/xml; charset=utf-8"),
    (b"<!DOCTYPE HTML", "text/html; charset=utf-8"),
    (b"<html", "text/html; charset=utf-8"),
)


class FileAccessError(DefiniteError):
    """The path cannot be read. Nomad returns HTTP 500 for this."""

    code = "file-access"


class AllocFiles:
    """The files of one allocation. Every call may block on the disk, so it runs in a thread."""

    def __init__(self, root: str) -> None:
        """root: the allocation directory, which may not exist."""
        self._root = os.path.realpath(root)

    async def entries(self, path: str) -> list[AllocFileInfo]:
        """List a directory, sorted by name. Raises NotFoundError, FileAccessError."""
        return await asyncio.to_thread(self._entries, path)

    async def stat(self, path: str) -> AllocFileInfo:
        """Return a file's metadata and content type. Raises NotFoundError, FileAccessError."""
        return await asyncio.to_thread(self._stat, path)

    async def read(self, path: str, *, offset: int = 0, limit: int = 0) -> AsyncIterator[bytes]:
        """Yield up to `limit` bytes (0 for no limit), starting at `offset`. Raises NotFoundError, FileAccessError."""
        file = await asyncio.to_thread(self._open_file, path)
        try:
            position, remaining = offset, limit or -1
            while remaining != 0:
                want = FRAME_BYTES if remaining < 0 else min(remaining, FRAME_BYTES)
                data = await asyncio.to_thread(os.pread, file, want, position)
                if not data:
                    return
                yield data
                position += len(data)
                remaining = remaining - len(data) if remaining > 0 else remaining
        finally:
            os.close(file)

    async def stream(
        self, path: str, *, offset: int, origin: str, follow: bool
    ) -> AsyncIterator[StreamFrame]:
        """Stream a file as frames. With `follow`, continue forever and send an empty heartbeat frame after each idle second."""
        file = await asyncio.to_thread(self._open_file, path)
        try:
            size = os.fstat(file).st_size
            position = max(size - offset, 0) if origin == "end" else offset
            idle_s = 0.0
            while True:
                data = await asyncio.to_thread(os.pread, file, FRAME_BYTES, position)
                if data:
                    position += len(data)
                    idle_s = 0.0
                    yield StreamFrame(data=data, file=path, offset=position)
                    continue
                if not follow:
                    return
                event = await asyncio.to_thread(self._event, path, file, position)
                if event == FILE_TRUNCATED:
                    position = 0
                if event:
                    yield StreamFrame(file=path, file_event=event, offset=position)
                if event == FILE_DELETED:
                    return
                await asyncio.sleep(POLL_S)
                idle_s += POLL_S
                if idle_s >= HEARTBEAT_S:
                    idle_s = 0.0
                    yield StreamFrame()
        finally:
            os.close(file)

    # -- blocking helpers --------------------------------------------------------------------------

    def _entries(self, path: str) -> list[AllocFileInfo]:
        handle, relative = self._find(path, "open")
        try:
            if not stat.S_ISDIR(os.fstat(handle).st_mode):
                raise FileAccessError(f"readdirent {self._absolute(path)}: not a directory")
            dir_fd = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_DIRECTORY)
        finally:
            os.close(handle)
        try:
            entries = []
            for name in sorted(os.listdir(dir_fd)):
                if relative == "." and name in AGENT_FOLDERS:
                    continue
                try:
                    status = os.stat(name, dir_fd=dir_fd, follow_symlinks=False)
                except FileNotFoundError:
                    continue
                entries.append(_info(name, status))
            return entries
        finally:
            os.close(dir_fd)

    def _stat(self, path: str) -> AllocFileInfo:
        handle, relative = self._find(path, "stat")
        try:
            status = os.fstat(handle)
            content_type = ""
            if stat.S_ISREG(status.st_mode) and not _is_secret(relative):
                with open_fd(f"/proc/self/fd/{handle}", os.O_RDONLY) as file:
                    content_type = content_type_of(os.read(file, _SNIFF_BYTES))
        finally:
            os.close(handle)
        return _info(posixpath.basename(_relative(path)) or "/", status, content_type)

    def _open_file(self, path: str) -> int:
        """Open a readable regular file. The caller closes the descriptor."""
        handle, relative = self._find(path, "stat")
        try:
            if _is_secret(relative):
                raise FileAccessError(f"Reading secret file prohibited: {path}")
            mode = os.fstat(handle).st_mode
            if stat.S_ISDIR(mode):
                raise InvalidRequestError(f'file "{path}" is a directory')
            if not stat.S_ISREG(mode):
                raise InvalidRequestError(f'file "{path}" is not a regular file')
            return os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            os.close(handle)

    def _find(self, path: str, verb: str) -> tuple[int, str]:
        """Return an O_PATH descriptor and the real path inside the directory. Errors use Go's wording for `verb`."""
        absolute = self._absolute(path)
        try:
            handle = os.open(absolute, os.O_PATH | os.O_CLOEXEC)
        except OSError as cause:
            text = f"{verb} {absolute}: {os.strerror(cause.errno or errno.EIO).lower()}"
            if cause.errno in (errno.ENOENT, errno.ENOTDIR):
                raise NotFoundError(text) from cause
            raise FileAccessError(text) from cause
        real_path = os.readlink(f"/proc/self/fd/{handle}")
        real_relative = posixpath.relpath(real_path, self._root)
        if real_relative == ".." or real_relative.startswith("../"):
            os.close(handle)
            raise FileAccessError("Path escapes the alloc directory")
        if real_relative.split("/")[0] in AGENT_FOLDERS:
            os.close(handle)
            raise NotFoundError(f"{verb} {absolute}: no such file or directory")
        return handle, real_relative

    def _absolute(self, path: str) -> str:
        relative = _relative(path)
        if relative == ".." or relative.startswith("../"):
            raise FileAccessError("Path escapes the alloc directory")
        return self._root if relative == "." else f"{self._root}/{relative}"

    def _event(self, path: str, file: int, position: int) -> str:
        """Return the event for a followed file that was deleted or truncated, or ""."""
        status = os.fstat(file)
        if status.st_size < position:
            return FILE_TRUNCATED
        try:
            now = Path(self._absolute(path)).stat()
        except OSError:
            return FILE_DELETED
        return "" if (now.st_dev, now.st_ino) == (status.st_dev, status.st_ino) else FILE_DELETED


def _relative(path: str) -> str:
    if "\0" in path:
        raise InvalidRequestError("the path must not contain a NUL byte")
    return posixpath.normpath(path.lstrip("/") or ".")


def _is_secret(relative: str) -> bool:
    parts = relative.split("/")
    return len(parts) > 1 and parts[1] in ("secrets", "private")


def _info(name: str, status: os.stat_result, content_type: str = "") -> AllocFileInfo:
    return AllocFileInfo(
        # A file name need not be UTF-8, and JSON must be.
        name=os.fsencode(name).decode(errors="replace"),
        is_dir=stat.S_ISDIR(status.st_mode),
        size=status.st_size,
        file_mode=go_mode(status.st_mode),
        mod_time=gotime.from_ns(status.st_mtime_ns),
        content_type=content_type,
    )


def go_mode(mode: int) -> str:
    """Format a file mode as Go does: `drwxr-xr-x`, `Srw-rw-rw-`, `dtrwxrwxrwx`."""
    kinds = {
        stat.S_IFDIR: "d",
        stat.S_IFLNK: "L",
        stat.S_IFIFO: "p",
        stat.S_IFSOCK: "S",
        stat.S_IFBLK: "D",
        stat.S_IFCHR: "Dc",
    }
    prefix = kinds.get(stat.S_IFMT(mode), "")
    flags = "".join(
        letter
        for bit, letter in ((stat.S_ISUID, "u"), (stat.S_ISGID, "g"), (stat.S_ISVTX, "t"))
        if mode & bit
    )
    if prefix == "Dc":
        prefix, flags = "D", flags.replace("t", "") + "c" + ("t" if "t" in flags else "")
    bits = "".join(
        letter if mode & (0o400 >> position) else "-" for position, letter in enumerate("rwxrwxrwx")
    )
    return (prefix + flags or "-") + bits


def content_type_of(head: bytes) -> str:
    """Detect the content type from a file's first 512 bytes, matching Go in the common cases."""
    for mark, kind in _TYPES:
        if head[: len(mark)].upper() == mark.upper():
            return kind
    if head.startswith((b"\xfe\xff", b"\xff\xfe")):
        return "text/plain; charset=utf-16" + ("be" if head[0] == 0xFE else "le")
    binary = any(byte < 0x20 and byte not in b"\t\n\x0c\r\x1b" for byte in head)
    return "application/octet-stream" if binary else "text/plain; charset=utf-8"
