"""RunFile.Upload and RunFile.Download: relay files between a caller and the nodes. Servers keep nothing on disk."""

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator

import msgspec

from nomadpy.models.calls.images import BlobRequest
from nomadpy.models.calls.runs import END_OF_FILE, DownloadRequest, NodeBlobs, UploadRequest
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run import Run, RunInstance
from nomadpy.models.jobs.run_files import MAX_BYTES, MAX_FILES, RunFile
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import images, run_files
from nomadpy.runtime.errors import (
    ConflictError,
    CorruptionError,
    InvalidRequestError,
    NomadError,
    NotFoundError,
    TooLargeError,
    UnreachableError,
)
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.forward import Router
from nomadpy.server.storage.run_files import decide
from nomadpy.server.workloads.runs import access

STALL_S = 15.0
"""How long a node can take for one chunk before another is tried."""
WRITE_TIMEOUT_S = 60.0
SYNC_TIMEOUT_S = 600.0
"""For flushing a whole upload to disk."""
ATTEMPTS = 3
RETRY_S = 1.0


class RunFileTransfers:
    """RPC handlers; see rpc/methods/run_files.py for the protocol."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        self._router = services.router
        services.router.register_stream(run_files.UPLOAD, self.upload)
        services.router.register_stream(run_files.DOWNLOAD, self.download)

    async def upload(self, context: CallContext, request: UploadRequest, stream: Stream) -> None:
        """Store the inputs of a run that is about to be submitted."""
        core = self._core
        namespace = request.options.namespace
        await self._queries.consistent()
        access.require_access(
            core.snapshot(), context.principal.rights, namespace, request.job_id, access.START
        )
        if core.snapshot().job(namespace, request.job_id) is None:
            raise NotFoundError("job not found")
        async with self._receiver(request) as (node_id, node):
            await stream.send(b"")
            blobs = await self._relay(stream, node)
        if blobs:
            await self._store(
                NodeBlobs(node_id=node_id, namespace=namespace, blobs=blobs, job_id=request.job_id)
            )
        await stream.finish()

    @contextlib.asynccontextmanager
    async def _receiver(self, request: UploadRequest) -> AsyncIterator[tuple[str, Stream]]:
        """Open a stream to the best node that responds."""
        namespace = request.options.namespace
        targets = decide.targets(
            self._core.snapshot(), namespace, self._core.entropy.uuid(), preferred=[request.node_id]
        )
        problem = "no ready client in the namespace's node pools supports run files"
        for node_id in targets[:ATTEMPTS]:
            async with contextlib.AsyncExitStack() as stack:
                opening = self._router.open(
                    run_files.RECEIVE, NodeBlobs(node_id=node_id, namespace=namespace)
                )
                try:
                    async with _node_step(STALL_S):
                        node = await stack.enter_async_context(opening)
                        await node.receive()
                except NomadError as error:
                    problem = error.message
                    continue
                yield node_id, node
                return
        raise UnreachableError(f"no node can store the inputs: {problem}", status=503)

    async def _relay(self, caller: Stream, node: Stream) -> list[Blob]:
        """Return the distinct blobs that the node has stored."""
        limit_bytes = min(MAX_BYTES, self._core.settings.run_files_limit_mb << 20)
        blobs: list[Blob] = []
        total_bytes = 0
        while (chunk := await caller.receive()) is not None:
            total_bytes += len(chunk)
            if total_bytes > limit_bytes or len(blobs) == MAX_FILES:
                raise TooLargeError(
                    f"a run's inputs are limited to {MAX_FILES} files and {limit_bytes >> 20} MiB"
                )
            async with _node_step(WRITE_TIMEOUT_S):
                await node.send(chunk)
                if chunk == END_OF_FILE:
                    reply = await node.receive() or b""
                    blobs.append(msgspec.json.decode(reply, type=Blob))
                    await caller.send(reply)
        async with _node_step(SYNC_TIMEOUT_S):
            await node.finish()
            await node.receive()
        return [blob for blob in dict.fromkeys(blobs) if blob.size]

    async def _store(self, source: NodeBlobs) -> None:
        for attempt in range(ATTEMPTS):
            await asyncio.sleep(attempt * RETRY_S)
            while (result := await self._router.call(run_files.STORE_INPUTS, source)).busy:
                pass
            if not result.missing:
                return
        raise UnreachableError(f"failed to store the inputs: {result.problem}", status=503)

    async def download(
        self, context: CallContext, request: DownloadRequest, stream: Stream
    ) -> None:
        """Send an output or a stdout of a finished run."""
        await self._queries.consistent()
        needs = access.READ_FILES if request.name else access.READ_LOGS
        namespace = request.options.namespace
        run = access.find_run(
            self._core.snapshot(), context.principal.rights, namespace, request.run_id, needs
        ).run
        if not run.finished:
            raise ConflictError(f"run {run.id} is still {run.state}; wait for it first")
        file, inline = _select(run, request)
        if not 0 <= request.offset <= file.size:
            raise InvalidRequestError(f"offset must be between 0 and {file.size}")
        await stream.send(msgspec.json.encode(file))
        start = request.offset
        end = file.size if request.length is None else min(file.size, start + request.length)
        if inline:
            await stream.send(inline[start:end])
        elif start < end:
            chunks = read_blob(self._core, self._router, run.namespace, file, start, end)
            async with contextlib.aclosing(chunks):
                async for chunk in chunks:
                    await stream.send(chunk)
        await stream.finish()


async def read_blob(
    core: Core, router: Router, namespace: str, file: RunFile, start: int, end: int
) -> AsyncGenerator[bytes]:
    """Yield part of a blob, continuing on another node if one fails. If the part is all of it, a damaged blob never gets its last chunk."""
    holders = decide.holders(core.snapshot(), namespace, file.digest)
    blob = Blob(digest=file.digest, size=file.size)
    digest = hashlib.sha256()
    offset = start
    problem = "no ready node has a copy"
    for node_id in decide.sources(core.snapshot(), holders):
        request = BlobRequest(node_id=node_id, namespace=namespace, blob=blob, offset=offset)
        try:
            async with router.open(images.READ_BLOB, request) as node:
                while True:
                    async with _node_step(STALL_S):
                        chunk = await node.receive()
                    if chunk is None:
                        break
                    digest.update(chunk)
                    offset += len(chunk)
                    is_whole = start == 0 and offset == file.size
                    if is_whole and f"sha256:{digest.hexdigest()}" != file.digest:
                        raise CorruptionError("a copy was damaged")
                    if offset >= end:
                        yield chunk[: len(chunk) - (offset - end)]
                        return
                    yield chunk
        except NomadError as error:
            problem = error.message
    raise UnreachableError(f"{file.name!r} is unavailable: {problem}", status=503)


@contextlib.asynccontextmanager
async def _node_step(timeout_s: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError as cause:
        raise UnreachableError("the storing node stopped responding", status=503) from cause


def _select(run: Run, request: DownloadRequest) -> tuple[RunFile, bytes]:
    """Return the one file that matches, and its data if that is in the record."""
    matches = [
        match
        for instance in run.instances
        if request.group in ("", instance.group)
        and request.index in (None, instance.index)
        and request.alloc in ("", instance.alloc_id)
        for match in _files_of(instance, request)
    ]
    subject = f"output {request.name[:300]!r}" if request.name else "stdout"
    if not matches:
        raise NotFoundError(f"run {run.id} has no matching {subject}; see its Instances")
    if len(matches) > 1:
        raise InvalidRequestError(
            f"{subject} has {len(matches)} matches; select one by index, group, alloc or task"
        )
    return matches[0]


def _files_of(instance: RunInstance, request: DownloadRequest) -> list[tuple[RunFile, bytes]]:
    if request.name:
        return [(file, b"") for file in instance.outputs if file.name == request.name]
    files = []
    for task in instance.tasks:
        if request.task in ("", task.task):
            data = task.stdout.encode()
            digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
            files.append(
                (task.stdout_file or RunFile(name="stdout", size=len(data), digest=digest), data)
            )
    return files
