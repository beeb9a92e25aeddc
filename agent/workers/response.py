"""Turn a worker's response into the outcome of a run.

A 2xx response is a success. Its body is the run's stdout, unless it is an attachment, which is an output file. In a
multipart response, that holds for each part. A 5xx, 408 or 429 response is a failure that can be retried, and any other is final.
"""

import base64
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from http import HTTPStatus

import aiohttp
import msgspec
from aiohttp.http import HttpProcessingError

from nomadpy.agent.images.blobs import READ_BYTES, Staging
from nomadpy.agent.workers.connections import Response
from nomadpy.agent.workers.exchange import OnOutput
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.jobs import run_files
from nomadpy.models.jobs.run_files import RunFile, TaskOutput
from nomadpy.models.jobs.workers import INLINE_BYTES, BatchedResult, Ending, Outcome
from nomadpy.runtime.errors import InvalidRequestError, NomadError
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.runtime.network.multipart_readers import MultipartReader, PartReader

MAX_ERROR_BYTES = 64 << 20
TOO_LARGE = f"stdout is limited to {run_files.MAX_STDOUT_BYTES >> 20} MiB, and files to {run_files.MAX_BYTES >> 30} GiB in all"
_MAX_BATCH_BYTES = 64 << 20
_BATCH_DECODER = msgspec.json.Decoder(list[BatchedResult])
_TEMPORARY_STATUSES = (408, 429)
_NOT_PLAIN = ("Content-Disposition", "Content-Encoding", "Content-Transfer-Encoding")
_UNENCODED = ("identity", "binary", "7bit", "8bit")

OpenStaging = Callable[[], AbstractAsyncContextManager[Staging]]
_Add = Callable[[str | None, AsyncIterator[bytes]], Awaitable[None]]


async def read_outcome(
    assignment: Assignment,
    task: str,
    response: Response,
    staging: OpenStaging,
    on_output: OnOutput,
) -> Outcome:
    """Read a response, and put its files in the node's store. Raises the errors of a broken connection."""
    if not _is_success(response.status):
        return _failure(assignment, task, response.status, await _error_tail(response))
    # Most responses are short texts, for which the general case costs several times as much.
    data = await response.content.read() if _is_short_stdout(response.headers) else None
    if data is not None and data.isascii():
        return outcome_of(assignment, "succeeded", "", TaskOutput(task=task, stdout=data.decode()))
    try:
        async with contextlib.AsyncExitStack() as stack:
            result = _Result(task, staging, stack)
            if data is None:
                await _read_body(response, result.add, on_output)
            else:
                await result.add(None, _one(data))
            return await result.success(assignment)
    except NomadError as error:
        return _unstored(assignment, error)


async def read_batch(
    assignments: list[Assignment], task: str, response: Response, staging: OpenStaging
) -> list[Outcome]:
    """Like `read_outcome`, for a batch. If it fails as a whole, any of its runs may be the cause."""
    if not _is_success(response.status):
        failure = _failure(assignments[0], task, response.status, await _error_tail(response))
        return shared_by(assignments, failure)
    try:
        async with contextlib.AsyncExitStack() as stack:
            batch = _Batch([_Result(task, staging, stack) for _ in assignments])
            await _read_body(response, batch.add, None)
            return await batch.outcomes(assignments, task)
    except NomadError as error:
        return shared_by(assignments, _unstored(assignments[0], error))


def shared_by(assignments: list[Assignment], failure: Outcome) -> list[Outcome]:
    """Return the outcomes for a failure of a whole request. The runs of a batch are executed again, one at a time."""
    if len(assignments) == 1:
        return [failure]
    reason = f"its batch failed: {failure.reason}"
    return [outcome_of(assignment, "crashed_in_company", reason) for assignment in assignments]


def outcome_of(
    assignment: Assignment,
    ending: Ending,
    reason: str = "",
    printed: TaskOutput | None = None,
    outputs: tuple[RunFile, ...] = (),
) -> Outcome:
    """Return the outcome of an execution."""
    return Outcome(
        run_id=assignment.run_id,
        execution=assignment.execution,
        ending=ending,
        reason=reason,
        printed=printed,
        outputs=outputs,
    )


def ends_at_close(response: Response) -> bool:
    """Whether only the end of the connection marks the end of the body."""
    return not _is_delimited(response) and not _is_multipart(response.headers)


def _is_delimited(response: Response) -> bool:
    headers = response.headers
    if "Content-Length" in headers or response.status == HTTPStatus.NO_CONTENT:
        return True
    return "chunked" in headers.get("Transfer-Encoding", "").lower()


def _is_success(status: int) -> bool:
    return 200 <= status < 300


def _failure(assignment: Assignment, task: str, status: int, stderr_tail: str) -> Outcome:
    is_temporary = status >= 500 or status in _TEMPORARY_STATUSES
    printed = TaskOutput(task=task, stderr_tail=stderr_tail)
    reason = f"the worker responded with status {status}"
    return outcome_of(assignment, "failed" if is_temporary else "rejected", reason, printed)


def _unstored(assignment: Assignment, error: NomadError) -> Outcome:
    if isinstance(error, InvalidRequestError):
        return outcome_of(assignment, "rejected", f"its response cannot be stored: {error.message}")
    return outcome_of(assignment, "failed", f"failed to store its response: {error.message}")


def _is_multipart(headers: Mapping[str, str]) -> bool:
    return headers.get("Content-Type", "").lower().startswith("multipart/")


def _check_unencoded(headers: Mapping[str, str]) -> None:
    for name in ("Content-Encoding", "Content-Transfer-Encoding"):
        if headers.get(name, "identity").lower() not in _UNENCODED:
            raise InvalidRequestError(f"it has a {name}; send the data as it is")


def _is_short_stdout(headers: Mapping[str, str]) -> bool:
    is_short = 0 < int(headers.get("Content-Length", 0)) <= INLINE_BYTES
    return (
        is_short and not _is_multipart(headers) and not any(name in headers for name in _NOT_PLAIN)
    )


async def _error_tail(response: Response) -> str:
    tail = b""
    total_bytes = 0
    async for chunk in response.content.iter_any():
        tail = (tail + chunk)[-run_files.INLINE_BYTES :]
        total_bytes += len(chunk)
        if total_bytes > MAX_ERROR_BYTES:
            return f"[the error is longer than {MAX_ERROR_BYTES >> 20} MiB, so it was not stored]"
    return tail.decode(errors="replace")


async def _read_body(response: Response, add: _Add, on_output: OnOutput | None) -> None:
    """Raises InvalidRequestError for a response that breaks a limit, and NomadError if the disk fails."""
    headers = response.headers
    _check_unencoded(headers)
    if _is_multipart(headers):
        _check_length(headers, run_files.MAX_BYTES + _MAX_BATCH_BYTES)
        await _read_parts(response, add)
        return
    name = _file_name(headers.get("Content-Disposition", ""))
    chunks: AsyncIterator[bytes] = response.content.iter_any()
    if name is not None:
        _check_length(headers, run_files.MAX_BYTES)
    elif on_output is not None and "Content-Length" in headers:
        _check_length(headers, run_files.MAX_STDOUT_BYTES)
    elif on_output is not None:
        chunks = _observed(chunks, on_output)
    await add(name, chunks)


def _check_length(headers: Mapping[str, str], limit_bytes: int) -> None:
    if int(headers.get("Content-Length", 0)) > limit_bytes:
        raise InvalidRequestError(TOO_LARGE)


async def _observed(chunks: AsyncIterator[bytes], on_output: OnOutput) -> AsyncIterator[bytes]:
    async for chunk in chunks:
        on_output(chunk)
        yield chunk


async def _read_parts(response: Response, add: _Add) -> None:
    try:
        reader = MultipartReader(response.headers, response.content)
        while (part := await reader.next()) is not None:
            if not isinstance(part, PartReader):
                raise InvalidRequestError("it has nested multipart data")
            if response.content.at_eof():
                raise ValueError("it ends within a part's headers")
            _check_unencoded(part.headers)
            await add(_file_name(part.disposition), _chunks(part))
    # aiohttp reports some malformed parts with assertions.
    except (ValueError, AssertionError, RuntimeError, HttpProcessingError) as error:
        if not _is_delimited(response) and response.content.at_eof():
            raise aiohttp.ClientPayloadError(
                "the response ends before its last boundary"
            ) from error
        raise InvalidRequestError("it is not valid multipart data") from error


class _Batch:
    """Collects the array of results, and the output files, whose names start with their run's position."""

    def __init__(self, results: list[_Result]) -> None:
        self._results = {str(position): result for position, result in enumerate(results)}
        self._array = bytearray()

    async def add(self, name: str | None, chunks: AsyncIterator[bytes]) -> None:
        """Take the array, or a file."""
        if name is None:
            async for chunk in chunks:
                self._array += chunk
                if len(self._array) > _MAX_BATCH_BYTES:
                    raise InvalidRequestError(f"it exceeds {_MAX_BATCH_BYTES >> 20} MiB")
            return
        position, _, rest = name.partition("/")
        if position not in self._results:
            raise InvalidRequestError(
                f"the file name {name[:100]!r} must start with its run's position, as in 0/a.txt"
            )
        await self._results[position].add(rest, chunks)

    async def outcomes(self, assignments: list[Assignment], task: str) -> list[Outcome]:
        """Store each run's stdout, and return the outcomes."""
        expected = 'it must be a JSON array with one object per run, such as [{"Body": "text"}]'
        try:
            items = _BATCH_DECODER.decode(self._array)
            bodies = [_body_of(item) for item in items]
        except (ValueError, RecursionError) as error:
            raise InvalidRequestError(f"{expected}: {str(error)[:100]}") from error
        if len(items) != len(assignments):
            raise InvalidRequestError(f"{expected}, but has {len(items)} for {len(assignments)}")
        outcomes = []
        for assignment, result, item, body in zip(
            assignments, self._results.values(), items, bodies, strict=True
        ):
            if not _is_success(item.status):
                tail = body[-run_files.INLINE_BYTES :].decode(errors="replace")
                outcomes.append(_failure(assignment, task, item.status, tail))
                continue
            try:
                await result.add(None, _one(body))
                outcomes.append(await result.success(assignment))
            except NomadError as error:
                outcomes.append(_unstored(assignment, error))
        return outcomes


def _body_of(item: BatchedResult) -> bytes:
    if not isinstance(item.body, str):
        return msgspec.json.encode(item.body)
    return base64.b64decode(item.body, validate=True) if item.base64 else item.body.encode()


async def _one(data: bytes) -> AsyncIterator[bytes]:
    yield data


class _Result:
    """Collects a run's stdout and outputs. A short text never touches the disk."""

    def __init__(self, task: str, staging: OpenStaging, stack: contextlib.AsyncExitStack) -> None:
        self.printed: TaskOutput | None = None
        self.outputs: list[RunFile] = []
        self._task = task
        self._open_staging = staging
        self._stack = stack
        self._staging: Staging | None = None

    async def success(self, assignment: Assignment) -> Outcome:
        """Publish the files, and return the outcome."""
        if self._staging is not None:
            await self._staging.publish()
        outputs = tuple(sorted(self.outputs, key=lambda file: file.name))
        return outcome_of(assignment, "succeeded", "", self.printed, outputs)

    async def add(self, name: str | None, chunks: AsyncIterator[bytes]) -> None:
        """Take an output file, or stdout if there is no name."""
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
        if size > limit_bytes:
            raise InvalidRequestError(TOO_LARGE)
        if start:
            await self._staging.write(start)
        async for chunk in chunks:
            size += len(chunk)
            if size > limit_bytes:
                raise InvalidRequestError(TOO_LARGE)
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
