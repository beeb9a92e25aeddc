"""The protocol between the coordinator and a worker, over an `alloc exec` session.

- stdin: one JSON line, then files as length-prefixed chunks. Closing it cancels the session.
- stdout: the lines of an output part.
- stderr: JSON lines, with `{}` as a heartbeat and one final report.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import IO, NamedTuple

CHUNK_BYTES = 128 * 1024
HEARTBEAT_S = 1.0
BUILT_IN = "MapReduce"
"""The group name of the built-in counters."""


class AttemptError(Exception):
    """An attempt failed."""


class Recipe(NamedTuple):
    """The settings that all attempts share. Commands run in /bin/sh, and "" passes lines through.

    `partition_fields` is the number of key fields that select the reducer, or 0 for all. `sort_by` looks like "1,2nr".
    `timeout_s` limits the time without progress, and 0 disables it. `exit_codes` are those that mean success.
    """

    mapper: str = ""
    combiner: str = ""
    reducer: str = ""
    reducers: int = 1
    separator: str = "\t"
    key_fields: int = 1
    partition_fields: int = 0
    sort_by: str = ""
    sort_bytes: int = 64 * 1024 * 1024
    timeout_s: float = 600.0
    exit_codes: tuple[int, ...] = (0,)


def chunks_of(file: IO[bytes], length: int) -> Iterator[bytes]:
    """Yield the next `length` bytes. Raises EOFError if there are fewer."""
    while length:
        chunk = file.read(min(length, CHUNK_BYTES))
        if not chunk:
            raise EOFError(f"the last {length} bytes are missing")
        length -= len(chunk)
        yield chunk


def framed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Frame a file for transmission. A zero-length chunk ends it, so a broken connection is not mistaken for EOF."""
    for chunk in filter(None, chunks):
        yield len(chunk).to_bytes(4, "big") + chunk
    yield bytes(4)


def unframed(wire: IO[bytes]) -> Iterator[bytes]:
    """Yield the next file's content. Raises EOFError if it is incomplete."""
    while length := int.from_bytes(b"".join(chunks_of(wire, 4)), "big"):
        yield from chunks_of(wire, length)
