"""Read a multipart/form-data body piece by piece. Malformed or stalled input raises InvalidRequestError."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from nomadpy.api.messages import Request
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.runtime.network.multipart_readers import MultipartReader, PartReader

CHUNK_BYTES = 256 * 1024
CHARSET_FIELD = "_charset_"
"""Browsers put the form's encoding in a hidden field with this name (RFC 7578, section 4.6)."""
_MAX_CHARSET_FIELDS = 16


class Part:
    """A field. filename: None unless it is a file."""

    def __init__(self, reader: PartReader, timeout_s: float) -> None:
        self._reader = reader
        self._timeout_s = timeout_s
        self.name = parameter_of(reader.disposition, "name") or ""
        self.filename = parameter_of(reader.disposition, "filename")
        if not self.name:
            raise ValueError("a part has no name")
        encoding = reader.headers.get("Content-Transfer-Encoding", "binary").lower()
        if encoding not in ("binary", "8bit", "7bit") or "Content-Encoding" in reader.headers:
            raise ValueError("parts cannot be encoded")

    async def read(self) -> bytes:
        """Return the next chunk, or b"" at the end."""
        async with _reading(self._timeout_s):
            while not self._reader.at_eof():
                if chunk := await self._reader.read_chunk(CHUNK_BYTES):
                    return chunk
        return b""


def is_form(headers: Mapping[str, str]) -> bool:
    """Whether the body is multipart/form-data, which only aiohttp's requests can stream."""
    return headers.get("Content-Type", "").lower().startswith("multipart/form-data")


async def parts(request: Request, timeout_s: float) -> AsyncGenerator[Part]:
    """Yield a form's fields. The caller limits their number. timeout_s: for each read."""
    async with _reading(timeout_s):
        reader = MultipartReader(request.headers, request.content)
    charset_fields = 0
    while True:
        # Reading from the buffer never yields to other tasks, and it can hold thousands of parts.
        await asyncio.sleep(0)
        async with _reading(timeout_s):
            body = await reader.next()
            if body is None:
                return
            if not isinstance(body, PartReader):
                raise InvalidRequestError("the form is invalid: parts cannot be nested")
            part = Part(body, timeout_s)
        if part.name == CHARSET_FIELD:
            charset_fields += 1
            if charset_fields > _MAX_CHARSET_FIELDS:
                raise InvalidRequestError(
                    f"the form has more than {_MAX_CHARSET_FIELDS} {CHARSET_FIELD} fields; send one"
                )
            await _require_utf8(part)
        else:
            yield part


async def _require_utf8(part: Part) -> None:
    charset = b""
    while len(charset) <= len("utf-8") and (chunk := await part.read()):
        charset += chunk
    check_charset(charset)


def check_charset(charset: bytes) -> None:
    """Raise InvalidRequestError unless a value of CHARSET_FIELD allows UTF-8."""
    if charset.lower() not in (b"", b"utf-8", b"utf8"):
        raise InvalidRequestError("the form must be encoded as UTF-8")


@contextlib.asynccontextmanager
async def _reading(timeout_s: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError as cause:
        raise InvalidRequestError(
            f"the upload stalled for {timeout_s:g} seconds", status=408
        ) from cause
    except (
        AssertionError,
        HttpProcessingError,
        RuntimeError,
        TypeError,
        ValueError,
        web.RequestPayloadError,
    ) as cause:
        reason = cause.message if isinstance(cause, HttpProcessingError) else str(cause)
        raise InvalidRequestError(f"the form is invalid or incomplete: {reason[:200]}") from cause
