"""Read a multipart/form-data body piece by piece. Malformed or stalled input raises InvalidRequestError."""

from __future__ import annotations

import asyncio
import contextlib
import warnings
from collections.abc import AsyncIterator, Mapping
from email.message import Message
from email.utils import collapse_rfc2231_value

from aiohttp import multipart, web
from aiohttp.http_exceptions import HttpProcessingError

from nomadpy.api.messages import Request
from nomadpy.runtime.errors import InvalidRequestError

CHUNK_BYTES = 256 * 1024

# These would put a caller's text in the agent's log.
warnings.simplefilter("ignore", multipart.BadContentDispositionHeader)
warnings.simplefilter("ignore", multipart.BadContentDispositionParam)


class Part:
    """A field. filename: None unless it is a file."""

    def __init__(self, reader: multipart.BodyPartReader, timeout_s: float) -> None:
        self._reader = reader
        self._timeout_s = timeout_s
        # aiohttp's own parser drops leading slashes, and fails on semicolons.
        headers = Message()
        headers["Content-Disposition"] = (
            reader.headers.get("Content-Disposition", "").encode().decode()
        )
        self.name = _parameter(headers, "name") or ""
        self.filename = _parameter(headers, "filename")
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


async def parts(request: Request, timeout_s: float) -> AsyncIterator[Part]:
    """Yield a form's fields. timeout_s: for each read."""
    async with _reading(timeout_s):
        reader = multipart.MultipartReader(request.headers, request.content)
    while True:
        async with _reading(timeout_s):
            body = await reader.next()
            if body is None:
                return
            if not isinstance(body, multipart.BodyPartReader):
                raise InvalidRequestError("the form is invalid: parts cannot be nested")
            part = Part(body, timeout_s)
        yield part


def _parameter(headers: Message, name: str) -> str | None:
    value = headers.get_param(name, header="Content-Disposition")
    return collapse_rfc2231_value(value, errors="strict") if isinstance(value, tuple) else value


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
        raise InvalidRequestError(
            f"the form is invalid or incomplete: {str(cause)[:200]}"
        ) from cause
