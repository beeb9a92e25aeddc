"""Tell whether a volume holds only static files, logs and uploads.

Databases have too many formats to list, so this recognizes the files that are not databases, and counts all others as
state. Tasks control the volume's contents, so the inspection is bounded and follows no symlink.
"""

import asyncio
import contextlib
import os
import re
import stat
from collections import deque
from collections.abc import Callable, Generator, Iterator
from typing import Literal

from nomadpy.models.nodes.node import Node
from nomadpy.models.nodes.volume_contents import Contents, InspectReply, InspectRequest
from nomadpy.models.nodes.volume_names import find_volume
from nomadpy.runtime.clock import Clock

MAX_ENTRIES = 5000
MAX_DEPTH = 32
MAX_S = 0.5
_CONCURRENCY = 4
"""A hung file system must not take all of the agent's threads."""
_HEAD_BYTES = 64

_FileKind = Literal["plain", "web", "document", "state"]
"""web: a script or a style sheet. document: structured text, which is an asset only next to those."""
_Parts = tuple[str, ...]

_WEB = re.compile(r"css|js|mjs")
_DOCUMENT = re.compile(r"json|toml|xml|ya?ml")
_TEXT = re.compile(
    r"coffee|csv|html?|less|map|markdown|md|pid|rst|sass|scss|srt|svg|ts|txt|vtt|webmanifest"
)
_BINARY = re.compile(
    r"aac|avi|avif|bmp|cur|docx?|eot|epub|flac|gif|heic|ico|jpe?g|m4[av]|mkv|mov|mp[34]|od[pst]|og[agv]|opus|otf|pdf|png"
    r"|pptx?|psd|rtf|swf|tiff?|ttf|wasm|wav|web[mp]|woff2?|xlsx?|zip"
)
_COMPRESSED = re.compile(r"\.(br|bz2|gz|xz|zst)$")
_LOG = re.compile(r"(.*[._-])?log([._-][\d._-]+)?")
_NOTICE = re.compile(
    r"\.(ds_store|gitignore|gitkeep|htaccess|keep)|(authors|changelog|copying|licen[cs]e|notice|readme)(-\w+)?"
)
_BUILD_OUTPUT = re.compile(
    r"(staticfiles|webpack-stats|(.*[._-])?manifest(-\w+)?)\.json|(browserconfig|sitemap[\w-]*)\.xml"
)
_STATE_NAME = re.compile(
    r"(data|database|db|schema|state|store|version)\.(csv|txt)|(database|db|state)\.(json|ya?ml)|0\d{5,}\.log"
)
"""The numbered logs are the write-ahead logs of LevelDB, RocksDB and Kafka."""
_STATE_DIRECTORIES = (".git", ".hg", ".svn", "node_modules")
_MEDIA_MAGIC = re.compile(
    rb"\x89PNG|\xff\xd8\xff|GIF8[79]a|%PDF-|RIFF....(WEBP|WAVE|AVI )|....ftyp|OggS|ID3|fLaC|\x1aE\xdf\xa3|PK\x03\x04",
    re.DOTALL,
)
"""For uploads that are stored under a key, without an extension."""
_DATABASE_MAGIC = re.compile(
    rb"SQLite format 3|REDIS\d{4}|H:2,|.{8}DUCK|.{16}(\xed\xda\x0c\xed|\xde\xc0\xef\xbe)", re.DOTALL
)
"""SQLite, Redis, H2, DuckDB, Bolt and LMDB, which count whatever their files are called."""


class VolumeInspector:
    """Serves ClientHostVolume.Inspect."""

    def __init__(self, node: Callable[[], Node], clock: Clock) -> None:
        self._node = node
        self._clock = clock
        self._threads = asyncio.Semaphore(_CONCURRENCY)

    async def inspect(self, _context: object, request: InspectRequest) -> InspectReply:
        """Return the kind of a volume's contents."""
        volume = find_volume(self._node().host_volumes, request.namespace, request.name)
        if volume is None:
            return InspectReply(contents="unknown")
        await self._threads.acquire()
        scan = asyncio.get_running_loop().run_in_executor(
            None, inspect_directory, volume.path, self._clock.monotonic
        )
        # The thread outlives a canceled call, and keeps its slot until it ends.
        scan.add_done_callback(lambda _: self._threads.release())
        return InspectReply(contents=await asyncio.shield(scan))


def inspect_directory(path: str, monotonic: Callable[[], float]) -> Contents:
    """Inspect a tree breadth first, because databases are usually near its top. This blocks for about MAX_S at most."""
    try:
        with _opened(path, os.O_DIRECTORY) as root:
            return _Scan(root, monotonic).run()
    except OSError:
        return "unknown"


class _Scan:
    def __init__(self, root: int, monotonic: Callable[[], float]) -> None:
        self._root = root
        self._monotonic = monotonic
        self._deadline = monotonic() + MAX_S
        self._pending: deque[_Parts] = deque([()])
        self._is_complete = True
        self._with_web_files: set[str] = set()
        self._with_documents: set[str] = set()

    def run(self) -> Contents:
        with contextlib.closing(self._files()) as files:
            for parts, kind in files:
                if kind == "state" or (kind == "document" and not parts):
                    return "state"
                if kind == "document":
                    self._with_documents.add(parts[0])
                elif kind == "web" and parts:
                    self._with_web_files.add(parts[0])
        if self._with_documents - self._with_web_files:
            return "state"
        return "plain" if self._is_complete else "partly plain"

    def _files(self) -> Generator[tuple[_Parts, _FileKind]]:
        """Yield the directory and the kind of each file, within the limits."""
        count = 0
        while self._pending:
            parts = self._pending.popleft()
            with _directory(self._root, parts) as directory, os.scandir(directory) as entries:
                for entry in entries:
                    count += 1
                    if count > MAX_ENTRIES or self._monotonic() > self._deadline:
                        self._is_complete = False
                        return
                    if entry.name in _STATE_DIRECTORIES:
                        yield parts, "state"
                    elif entry.is_dir(follow_symlinks=False):
                        self._enqueue((*parts, entry.name))
                    elif entry.is_file(follow_symlinks=False):
                        # Logs are rotated, and uploads are renamed, during the inspection.
                        with contextlib.suppress(FileNotFoundError):
                            yield parts, _kind(entry.name.lower(), _head(directory, entry.name))

    def _enqueue(self, parts: _Parts) -> None:
        if len(parts) > MAX_DEPTH:
            self._is_complete = False
        elif parts != ("lost+found",):
            self._pending.append(parts)


def _kind(name: str, head: bytes) -> _FileKind:
    if _DATABASE_MAGIC.match(head) or _STATE_NAME.fullmatch(name):
        return "state"
    name, compressions = _COMPRESSED.subn("", name)
    extension = name.rpartition(".")[2] if "." in name else ""
    if _BINARY.fullmatch(extension) or _MEDIA_MAGIC.match(head):
        return "plain"
    if b"\0" in head and not compressions:
        return "state"
    if _WEB.fullmatch(extension):
        return "web"
    is_known_name = any(pattern.fullmatch(name) for pattern in (_LOG, _NOTICE, _BUILD_OUTPUT))
    if is_known_name or _TEXT.fullmatch(extension):
        return "plain"
    return "document" if _DOCUMENT.fullmatch(extension) else "state"


def _head(directory: int, name: str) -> bytes:
    """Raises OSError if a task has replaced the file with something else since it was listed."""
    with _opened(name, os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY, directory) as file:
        if not stat.S_ISREG(os.fstat(file).st_mode):
            raise OSError("not a regular file")
        return os.read(file, _HEAD_BYTES)


@contextlib.contextmanager
def _directory(root: int, parts: _Parts) -> Iterator[int]:
    """Open one component at a time, because a task can replace any of them with a symlink."""
    with contextlib.ExitStack() as stack:
        directory = root
        for part in parts:
            directory = stack.enter_context(
                _opened(part, os.O_DIRECTORY | os.O_NOFOLLOW, directory)
            )
        yield directory


@contextlib.contextmanager
def _opened(path: str, flags: int, directory: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | flags, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
