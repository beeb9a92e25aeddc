"""Encode a run as an HTTP request that ordinary web frameworks and model servers understand.

| The run has | Body | Parameters |
|---|---|---|
| Input files, or a payload with long parameters | A multipart form, like the one that the caller sent | Text fields |
| A payload | The payload | The query string |
| Neither | JSON | The body |

A batch is a JSON array, or a form with that array and the input files.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from nomadpy.models.calls.runs import Assignment
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.workers import (
    BATCH_FIELD,
    BATCH_HEADER,
    FILE_FIELD,
    PAYLOAD_FIELD,
    PAYLOAD_HEADER,
    BatchedRun,
)
from nomadpy.runtime.entropy import Entropy

JSON = "application/json"
BINARY = "application/octet-stream"
MAX_QUERY_BYTES = 3500
"""Gunicorn has the lowest limit among common servers: 4,094 bytes for the request line."""

ReadBlob = Callable[[Blob], AsyncIterator[bytes]]


class Request(NamedTuple):
    """A form has a Content-Length too, because many servers cannot read a chunked request."""

    headers: dict[str, str]
    body: bytes | AsyncIterator[bytes]
    query: dict[str, str]


def request_for(assignment: Assignment, read: ReadBlob, entropy: Entropy) -> Request:
    """Return the request for a run whose inputs are on this node."""
    has_long_query = assignment.payload and len(urlencode(assignment.meta)) > MAX_QUERY_BYTES
    if assignment.inputs or has_long_query:
        # The caller cannot know the boundary, so no data of theirs can pass for a part.
        return _form(assignment.meta, assignment.payload, assignment.inputs, read, entropy.uuid())
    if assignment.payload:
        content_type = JSON if _is_json(assignment.payload) else BINARY
        headers = {"Content-Type": content_type, PAYLOAD_HEADER: "true"}
        return Request(headers, assignment.payload, assignment.meta)
    return Request({"Content-Type": JSON}, msgspec.json.encode(assignment.meta), {})


def batch_request(assignments: Sequence[Assignment], read: ReadBlob, entropy: Entropy) -> Request:
    """Return the request for a batch. The name of each file starts with its run's position."""
    runs = msgspec.json.encode(
        [
            BatchedRun(
                run_id=run.run_id, execution=run.execution, meta=run.meta, payload=run.payload
            )
            for run in assignments
        ]
    )
    inputs = [
        msgspec.structs.replace(file, name=f"{position}/{file.name}")
        for position, assignment in enumerate(assignments)
        for file in assignment.inputs
    ]
    request = Request({"Content-Type": JSON}, runs, {})
    if inputs:
        request = _form({BATCH_FIELD: runs.decode()}, b"", inputs, read, entropy.uuid())
    request.headers[BATCH_HEADER] = "true"
    return request


def _is_json(data: bytes) -> bool:
    try:
        msgspec.json.decode(data)
    except ValueError, RecursionError:
        return False
    return True


def _form(
    fields: dict[str, str], payload: bytes, inputs: Sequence[RunFile], read: ReadBlob, boundary: str
) -> Request:
    parts: list[tuple[bytes, bytes | Blob]] = [
        (_head(boundary, name), value.encode()) for name, value in fields.items()
    ]
    if payload:
        parts.append((_head(boundary, PAYLOAD_FIELD, "payload"), payload))
    for file in inputs:
        content = Blob(digest=file.digest, size=file.size) if file.size else b""
        parts.append((_head(boundary, FILE_FIELD, file.name), content))
    end = f"--{boundary}--\r\n".encode()

    async def body() -> AsyncIterator[bytes]:
        for head, content in parts:
            yield head
            if isinstance(content, Blob):
                async for chunk in read(content):
                    yield chunk
            else:
                yield content
            yield b"\r\n"
        yield end

    length = len(end) + sum(len(head) + _size(content) + 2 for head, content in parts)
    headers = {
        "Content-Type": f"multipart/form-data; boundary={boundary}",
        "Content-Length": str(length),
    }
    return Request(headers, body(), {})


def _size(content: bytes | Blob) -> int:
    return content.size if isinstance(content, Blob) else len(content)


def _head(boundary: str, field: str, file_name: str = "") -> bytes:
    disposition = f"Content-Disposition: form-data; name={_quoted(field)}"
    if file_name:
        disposition += f"; filename={_quoted(file_name)}\r\nContent-Type: {BINARY}"
    return f"--{boundary}\r\n{disposition}\r\n\r\n".encode()


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + escaped.replace("\r", "%0D").replace("\n", "%0A") + '"'
