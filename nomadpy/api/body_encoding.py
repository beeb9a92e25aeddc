"""Indent and compress response bodies without blocking the event loop.

Blocking queries that wake together share one body, so the work is done once for all of them.
"""

import asyncio
import functools
import zlib
from collections.abc import Iterable, Iterator

import msgspec

THREAD_BYTES = 16 * 1024
"""Smaller bodies are converted on the event loop, which is cheaper than changing threads."""
GZIP_LEVEL = 1
TINY_BYTES = 1024
"""Smaller bodies get a small compressor, because setting up the default 256 KiB costs more than compressing them."""
_GZIP_FORMAT = 16
INDENTED_AT_ONCE = 256 * 1024
"""msgspec holds the GIL while it indents, so a long list is indented in chunks of about this size."""

_in_progress: dict[tuple[object, int, bool, bool], tuple[bytes, asyncio.Future[bytes]]] = {}
"""Keyed by event loop, body ID and format. Holding the body prevents its ID from being reused."""


async def in_form(body: bytes, *, pretty: bool, gzip: bool) -> bytes:
    """Return the body indented, compressed, both or neither. pretty: only for JSON."""
    if not (pretty or gzip):
        return body
    if len(body) < THREAD_BYTES:
        return _cached(body, pretty, gzip)
    loop = asyncio.get_running_loop()
    key = (loop, id(body), pretty, gzip)
    if key not in _in_progress:
        work = loop.run_in_executor(None, _converted, body, pretty, gzip)
        work.add_done_callback(lambda _: _in_progress.pop(key))
        _in_progress[key] = (body, work)
    return await asyncio.shield(_in_progress[key][1])


def _converted(body: bytes, pretty: bool, gzip: bool) -> bytes:
    pieces: Iterable[bytes] = _indented(body) if pretty else [body]
    if gzip:
        window_bits, memory_level = (10, 2) if len(body) <= TINY_BYTES else (15, 8)
        packer = zlib.compressobj(
            GZIP_LEVEL, zlib.DEFLATED, _GZIP_FORMAT + window_bits, memory_level
        )
        pieces = [*map(packer.compress, pieces), packer.flush()]
    return b"".join(pieces)


_cached = functools.lru_cache(maxsize=512)(_converted)


def _indented(body: bytes) -> Iterator[bytes]:
    if not body.startswith(b'[{"'):
        yield msgspec.json.format(body, indent=4) + b"\n"
        return
    # All rows start with the same key. A split is at a row boundary if the text before it is valid JSON.
    between_rows = b"}," + body[1 : body.index(b":")]
    start, size = 1, INDENTED_AT_ONCE
    yield b"["
    while (end := body.find(between_rows, start + size)) >= 0:
        try:
            rows = msgspec.json.format(b"[%b}]" % body[start:end], indent=4)
        except msgspec.DecodeError:
            size = 2 * (end - start)
        else:
            yield rows.removeprefix(b"[").removesuffix(b"\n]") + b","
            start, size = end + len(b"},"), INDENTED_AT_ONCE
    yield msgspec.json.format(b"[" + body[start:], indent=4).removeprefix(b"[") + b"\n"
