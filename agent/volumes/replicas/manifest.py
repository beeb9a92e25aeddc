"""A generation's list of entries. It is stored and sent like any file, under a version derived from its contents."""

import hashlib
import re
import stat
from collections.abc import Iterable
from pathlib import Path

import msgspec

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.tree import Entry

VERSION = re.compile(r"\A[0-9a-f]{16}-[0-9a-f]{16}\Z")


def encode(entries: Iterable[Entry]) -> tuple[str, bytes]:
    """Return the version and the contents."""
    data = msgspec.msgpack.encode(list(entries))
    return _version_of(data), data


def load(path: Path) -> list[Entry]:
    """Read a manifest. Raises OSError and CopyError."""
    data = path.read_bytes()
    try:
        entries = msgspec.msgpack.decode(data, type=list[Entry])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CopyError(f"the file list {path} is damaged: {error}") from error
    if _version_of(data) != path.name or not entries or not all(map(_is_valid, entries)):
        raise CopyError(f"the file list {path} is damaged")
    return entries


def _is_valid(entry: Entry) -> bool:
    if not 0 <= entry.mode <= 0xFFFF:
        return False
    return bool(VERSION.match(entry.version)) if stat.S_ISREG(entry.mode) else not entry.version


def _version_of(data: bytes) -> str:
    return f"{0:016x}-{hashlib.sha256(data).hexdigest()[:16]}"
