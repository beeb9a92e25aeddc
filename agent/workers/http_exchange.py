"""The HTTP connection to one worker: probe it, send it a run, and store its response."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from urllib.parse import urlencode

import aiohttp
import psutil
from aiohttp.http import HttpProcessingError
from msgspec.structs import replace

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.workers.address import Address, addresses_of
from nomadpy.agent.workers.connections import (
    MAX_HEADER_BYTES,
    MAX_HEADERS,
    ConnectError,
    Connections,
    PendingRequest,
    Response,
)
from nomadpy.agent.workers.exchange import BrokenError, OnOutput, Reply, UnsentError, settings_of
from nomadpy.agent.workers.request import batch_request, request_for
from nomadpy.agent.workers.response import (
    ends_at_close,
    outcome_of,
    read_batch,
    read_outcome,
    shared_by,
)
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.images import Blob
from nomadpy.models.jobs import workers as protocol
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.workers import Outcome
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

PROBE_TIMEOUT_S = 5.0
SURVIVAL_TIMEOUT_S = 2.0
_PROMPT_S = 1.0
_RECONNECT_S = 0.05
_FAILURES = (aiohttp.ClientError, HttpProcessingError, OSError)


class HttpExchange:
    """An Exchange that follows no redirect and uses no proxy."""

    def __init__(
        self,
        task: HookedTask,
        files: RunFileStore,
        token: str,
        inside: Callable[[str], str],
        entropy: Entropy,
    ) -> None:
        self.keeps_results = False
        self._recorded: list[str] = []
        self._task = task
        self._files = files
        self._token = token
        self._inside = inside
        self._entropy = entropy
        self._connections = Connections(Address("", 0))

    async def close(self) -> None:
        """See Exchange."""
        self._connections.close()

    async def probe(self) -> str:
        """See Exchange. Any status but 503 will do, since a worker need only handle POST."""
        addresses = addresses_of(self._task, settings_of(self._task), self._inside)
        if not addresses:
            return "it has no address; remove the workers port, and listen on $PORT"
        problem = f"nothing responds to HTTP on port {addresses[0].port}, which is its $PORT"
        for address in addresses:
            if address != self._connections.address:
                self._connections.close()
                self._connections = Connections(address)
            try:
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    return "it responds with status 503" if await self._status() == 503 else ""
            except _FAILURES:
                continue
        return problem

    async def _status(self) -> int:
        async with self._request("GET") as response:
            self.keeps_results = protocol.KEEPS_RESULTS_HEADER in response.headers
            return response.status

    async def is_frozen(self) -> bool:
        """See Exchange. Native code can keep a Python process from responding, but it uses CPU time."""
        if not self.keeps_results:
            return False
        try:
            async with asyncio.timeout(_PROMPT_S):
                await self._status()
        except TimeoutError:
            before_s = await self._cpu_time_s()
            is_silent = bool(await self.probe())
            return is_silent and before_s is not None and await self._cpu_time_s() == before_s
        except _FAILURES:
            pass
        return False

    async def _cpu_time_s(self) -> float | None:
        """Return what the task's processes have used, or None if that is unknown."""
        try:
            pids = await self._task.process_ids()
            return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids) if pids else None
        except psutil.Error, NomadError:
            return None

    async def _is_alive(self) -> bool:
        """Whether the task still serves requests. One that accepts a connection without responding is busy."""
        was_refused = False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SURVIVAL_TIMEOUT_S):
                while True:
                    try:
                        await self._status()
                    except _FAILURES:
                        was_refused = True
                        await asyncio.sleep(_RECONNECT_S)
                    else:
                        return True
        return not was_refused

    async def fetch_inputs(self, assignment: Assignment) -> str:
        """See Exchange."""
        if assignment.inputs:
            try:
                await self._files.fetch_inputs(self._task.alloc.id, assignment.run_id)
            except NomadError as error:
                return f"failed to download its inputs: {error.message}"
        return ""

    async def send(self, assignments: list[Assignment], on_output: OnOutput) -> Reply:
        """See Exchange."""
        namespace = self._task.alloc.namespace
        read = partial(self._files.images.blobs.read, namespace)
        first = assignments[0]
        is_batch = len(assignments) > 1 or settings_of(self._task).batch_size > 0
        if is_batch:
            request = batch_request(assignments, read, self._entropy)
        else:
            request = request_for(first, read, self._entropy)
        headers = request.headers | self._headers(None if is_batch else first)
        was_sent = False
        try:
            target = self._target(request.query)
            async with self._connections.request("POST", target, headers, request.body) as response:
                was_sent = True
                if is_batch or protocol.RESULT_FOLLOWS_HEADER not in response.headers:
                    return await self._reply(assignments, response, on_output, is_batch=is_batch)
                async for chunk in response.content.iter_any():
                    on_output(chunk)
            async with self._request("GET", first) as response:
                return await self._reply(assignments, response, lambda _: None, is_batch=False)
        except ConnectError as error:
            if was_sent:
                raise BrokenError("the worker exited") from error
            raise UnsentError from error
        except HttpProcessingError as error:
            if not _has_too_many_headers(error):
                raise BrokenError("the worker sent something other than HTTP") from error
            reason = f"its response has more than {MAX_HEADERS} headers, or one above {MAX_HEADER_BYTES >> 10} KiB"
            return Reply(shared_by(assignments, outcome_of(first, "rejected", reason)))
        except (aiohttp.ClientError, OSError) as error:
            raise BrokenError("the worker exited or closed the connection") from error

    async def _reply(
        self,
        assignments: list[Assignment],
        response: Response,
        on_output: OnOutput,
        *,
        is_batch: bool,
    ) -> Reply:
        name = self._task.task.name
        staging = partial(self._files.images.staging, self._task.alloc.namespace)
        if is_batch:
            outcomes = await read_batch(assignments, name, response, staging)
        else:
            outcomes = [await read_outcome(assignments[0], name, response, staging, on_output)]
        # A crash closes the connection too, and would pass for the end of such a response.
        may_be_cut = is_batch or outcomes[0].ending == "succeeded"
        if may_be_cut and ends_at_close(response) and not await self._is_alive():
            raise BrokenError("the worker exited")
        return Reply(outcomes, wants_restart=protocol.RESTART_HEADER in response.headers)

    async def interrupt(self, assignment: Assignment) -> None:
        """See Exchange."""
        if self.keeps_results:
            with contextlib.suppress(*_FAILURES):
                async with self._request("DELETE", assignment):
                    pass

    def forget(self, outcome: Outcome) -> None:
        """See Exchange. The next request tells the task."""
        if self.keeps_results:
            self._recorded.append(protocol.execution_key(outcome.run_id, outcome.execution))

    def _headers(self, assignment: Assignment | None = None) -> dict[str, str]:
        headers = {protocol.TOKEN_HEADER: self._token}
        if assignment is not None:
            headers[protocol.RUN_HEADER] = assignment.run_id
            headers[protocol.EXECUTION_HEADER] = str(assignment.execution)
        if self._recorded:
            headers[protocol.FORGET_HEADER] = ",".join(self._recorded[: protocol.MAX_CAPACITY])
            del self._recorded[: protocol.MAX_CAPACITY]
        return headers

    async def store(self, outcome: Outcome) -> Outcome:
        """See Exchange."""
        stdout = outcome.printed.stdout_file if outcome.printed else None
        try:
            if outcome.outputs:
                await self._replicate(outcome.outputs, is_stdout=False)
            if stdout is not None:
                await self._replicate((stdout,), is_stdout=True)
        except NomadError as error:
            # Another execution would exceed the quota too.
            return replace(
                outcome,
                ending="rejected" if error.status == 413 else "failed",
                reason=f"failed to store its response: {error.message}",
                printed=None,
                outputs=(),
            )
        return outcome

    async def _replicate(self, files: tuple[RunFile, ...], *, is_stdout: bool) -> None:
        alloc = self._task.alloc
        blobs = dict.fromkeys(
            Blob(digest=file.digest, size=file.size) for file in files if file.size
        )
        await self._files.replicate(alloc.namespace, alloc.id, list(blobs), is_stdout=is_stdout)

    def _request(self, method: str, assignment: Assignment | None = None) -> PendingRequest:
        return self._connections.request(method, self._target({}), self._headers(assignment))

    def _target(self, query: dict[str, str]) -> str:
        path = settings_of(self._task).path
        return f"{path}?{urlencode(query)}" if query else path


def _has_too_many_headers(error: HttpProcessingError) -> bool:
    """aiohttp keeps only the message of its parser's error."""
    return "Too many headers" in error.message or "Got more than" in error.message
