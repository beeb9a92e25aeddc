"""Turn a worker's response into the outcome of a run.

A 2xx response is a success. Its body is the run's stdout, unless it is an attachment, which is an output file. In a
multipart response, that holds for each part. A 5xx, 408 or 429 response is a failure that can be retried, and any other is final.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from http import HTTPStatus

import aiohttp
from aiohttp.http import HttpProcessingError

from nomadpy.agent.images.blobs import READ_BYTES, Staging
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs import run_files
from nomadpy.models.jobs.run_files import RunFile, TaskOutput
from nomadpy.models.jobs.workers import INLINE_BYTES, Ending, Outcome
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.runtime.network.multipart_readers import MultipartReader, PartReader

MAX_ERROR_BYTES = 1 << 20
_TEMPORARY_STATUSES = (408, 429)
_UNENCODED = ("identity", "binary", "7bit", "8bit")

OpenStaging = Callable[[], AbstractAsyncContextManager[Staging]]


async def read_outcome(
    assignment: Assignment, task: str, response: aiohttp.ClientResponse, staging: OpenStaging
) -> Outcome:
    """Read a response, and put its files in the node's store. Raises the errors of a broken connection."""

    def outcome(
        ending: Ending,
        reason: str = "",
        printed: TaskOutput | None = None,
        outputs: tuple[RunFile, ...] = (),
    ) -> Outcome:
        return Outcome(
            run_id=assignment.run_id,
            execution=assignment.execution,
            ending=ending,
            reason=reason,
            printed=printed,
            outputs=outputs,
        )

    status = response.status
    if not 200 <= status < 300:
        is_temporary = status >= 500 or status in _TEMPORARY_STATUSES
        printed = TaskOutput(task=task, stderr_tail=await _error_tail(response))
        reason = f"the worker responded with status {status}"
        return outcome("failed" if is_temporary else "rejected", reason, printed)
    try:
        async with contextlib.AsyncExitStack() as stack:
            result = _Result(task, staging, stack)
            await result.read(response)
    except InvalidRequestError as error:
        return outcome("rejected", f"its response cannot be stored: {error.message}")
    except NomadError as error:
        return outcome("failed", f"failed to store its response: {error.message}")
    outputs = tuple(sorted(result.outputs, key=lambda file: file.name))
    return outcome("succeeded", "", result.printed, outputs)


def ends_at_close(response: aiohttp.ClientResponse) -> bool:
    """Whether only the end of the connection marks the end of the body."""
    headers = response.headers
    is_chunked = "chunked" in headers.get("Transfer-Encoding", "").lower()
    has_length = "Content-Length" in headers or response.status == HTTPStatus.NO_CONTENT
    return not (is_chunked or has_length or _is_multipart(headers))


def _is_multipart(headers: Mapping[str, str]) -> bool:
    return headers.get("Content-Type", "").lower().startswith("multipart/")


def _check_unencoded(headers: Mapping[str, str]) -> None:
    for name in ("Content-Encoding", "Content-Transfer-Encoding"):
        if headers.get(name, "identity").lower() not in _UNENCODED:
            raise InvalidRequestError(f"it has a {name}; send the data as it is")


async def _error_tail(response: aiohttp.ClientResponse) -> str:
    tail = b""
    total_bytes = 0
    async for chunk in response.content.iter_any():
        tail = (tail + chunk)[-run_files.INLINE_BYTES :]
        total_bytes += len(chunk)
        if total_bytes > MAX_ERROR_BYTES:
            break
    return tail.decode(errors="replace")


class _Result:
    """Collects stdout and outputs. A short text never touches the disk."""

    def __init__(self, task: str, staging: OpenStaging, stack: contextlib.AsyncExitStack) -> None:
        self.printed: TaskOutput | None = None
        self.outputs: list[RunFile] = []
        self._task = task
        self._open_staging = staging
        self._stack = stack
        self._staging: Staging | None = None

    async def read(self, response: aiohttp.ClientResponse) -> None:
        """Raises InvalidRequestError for a response that breaks a limit, and NomadError if the disk fails."""
        headers = response.headers
        _check_unencoded(headers)
        if _is_multipart(headers):
            await self._read_parts(response)
        else:
            name = _file_name(headers.get("Content-Disposition", ""))
            await self._add(name, response.content.iter_any())
        if self._staging is not None:
            await self._staging.publish()

    async def _read_parts(self, response: aiohttp.ClientResponse) -> None:
        try:
            reader = MultipartReader(response.headers, response.content)
            while (part := await reader.next()) is not None:
                if not isinstance(part, PartReader):
                    raise InvalidRequestError("it has nested multipart data")
                _check_unencoded(part.headers)
                await self._add(_file_name(part.disposition), _chunks(part))
        # aiohttp reports some malformed parts with assertions.
        except (ValueError, AssertionError, RuntimeError, HttpProcessingError) as error:
            raise InvalidRequestError("it is not valid multipart data") from error

    async def _add(self, name: str | None, chunks: AsyncIterator[bytes]) -> None:
        if name is not None:
            self._check_name(name)
            room_bytes = run_files.MAX_BYTES - sum(file.size for file in self.outputs)
            self.outputs.append(await self._write(name, b"", chunks, room_bytes))
            return
        if self.printed is not None:
            raise InvalidRequestError("only one part can be stdout; give the others a file name")
        start = b""
        async for chunk in chunks:
            start += chunk
            if len(start) > INLINE_BYTES:
                break
        else:
            with contextlib.suppress(UnicodeDecodeError):
                self.printed = TaskOutput(task=self._task, stdout=start.decode())
                return
        file = await self._write("stdout", start, chunks, run_files.MAX_STDOUT_BYTES)
        self.printed = TaskOutput(task=self._task, stdout_file=file)

    def _check_name(self, name: str) -> None:
        if problem := run_files.name_problem(name):
            raise InvalidRequestError(f"invalid file name {name[:100]!r}: {problem}")
        if run_files.clashes(name, (file.name for file in self.outputs)):
            raise InvalidRequestError(f"the file name {name!r} conflicts with another")
        if len(self.outputs) == run_files.MAX_FILES:
            raise InvalidRequestError(f"it has more than {run_files.MAX_FILES} files")

    async def _write(
        self, name: str, start: bytes, chunks: AsyncIterator[bytes], limit_bytes: int
    ) -> RunFile:
        if self._staging is None:
            self._staging = await self._stack.enter_async_context(self._open_staging())
        size = len(start)
        if start:
            await self._staging.write(start)
        async for chunk in chunks:
            size += len(chunk)
            if size > limit_bytes:
                raise InvalidRequestError(
                    f"stdout is limited to {run_files.MAX_STDOUT_BYTES >> 20} MiB, and files to "
                    f"{run_files.MAX_BYTES >> 30} GiB in all"
                )
            await self._staging.write(chunk)
        blob = self._staging.end_file()
        return RunFile(name=name, size=blob.size, digest=blob.digest)


def _file_name(disposition: str) -> str | None:
    try:
        return parameter_of(disposition, "filename") if disposition else None
    except ValueError as error:
        raise InvalidRequestError(f"a file name is invalid: {str(error)[:200]}") from error


async def _chunks(part: PartReader) -> AsyncIterator[bytes]:
    while not part.at_eof():
        if chunk := await part.read_chunk(READ_BYTES):
            yield chunk
