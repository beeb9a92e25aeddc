"""The HTTP connection to one worker: probe it, send it a run, and store its response."""

import asyncio
import contextlib
import socket
from collections.abc import Callable

import aiohttp
from msgspec.structs import replace
from yarl import URL

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.run_files.store import RunFileStore
from nomadpy.agent.workers.address import Address, addresses_of
from nomadpy.agent.workers.exchange import BrokenError, UnsentError, settings_of
from nomadpy.agent.workers.request import request_for
from nomadpy.agent.workers.response import ends_at_close, read_outcome
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.workers import RUN_HEADER, TOKEN_HEADER, Outcome
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError

PROBE_TIMEOUT_S = 5.0
KEEPALIVE_S = 1.0
"""Shorter than that of common servers, because a connection that one closes as a run is sent looks like a crash."""
SURVIVAL_TIMEOUT_S = 2.0
_RECONNECT_S = 0.05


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
        self._task = task
        self._files = files
        self._token = token
        self._inside = inside
        self._entropy = entropy
        self._address = Address("", 0)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(
                limit=0, keepalive_timeout=KEEPALIVE_S, socket_factory=self._socket
            ),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=PROBE_TIMEOUT_S),
            auto_decompress=False,
            headers={"Accept-Encoding": "identity"},
        )

    async def close(self) -> None:
        """See Exchange."""
        await self._session.close()

    async def probe(self) -> str:
        """See Exchange. Any status but 503 will do, since a worker need only handle POST."""
        addresses = addresses_of(self._task, settings_of(self._task), self._inside)
        if not addresses:
            return "it has no address; remove the workers port, and listen on $PORT"
        problem = f"nothing responds to HTTP on port {addresses[0].port}, which is its $PORT"
        for address in addresses:
            self._address = address
            try:
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    return "it responds with status 503" if await self._status() == 503 else ""
            except aiohttp.ClientError, OSError:
                continue
        return problem

    async def _status(self) -> int:
        async with self._session.get(
            self._url({}), headers={TOKEN_HEADER: self._token}, allow_redirects=False
        ) as response:
            return response.status

    async def _is_alive(self) -> bool:
        """Whether the task still serves requests. One that accepts a connection without responding is busy."""
        was_refused = False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SURVIVAL_TIMEOUT_S):
                while True:
                    try:
                        await self._status()
                    except aiohttp.ClientError, OSError:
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

    async def send(self, assignment: Assignment) -> Outcome:
        """See Exchange."""
        namespace = self._task.alloc.namespace
        images = self._files.images
        request = request_for(
            assignment, lambda blob: images.blobs.read(namespace, blob), self._entropy
        )
        headers = request.headers | {RUN_HEADER: assignment.run_id, TOKEN_HEADER: self._token}
        try:
            async with self._session.post(
                self._url(request.query), data=request.body, headers=headers, allow_redirects=False
            ) as response:
                outcome = await read_outcome(
                    assignment, self._task.task.name, response, lambda: images.staging(namespace)
                )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            raise UnsentError from error
        except aiohttp.ClientResponseError as error:
            raise BrokenError("the worker sent something other than HTTP") from error
        except (aiohttp.ClientError, OSError) as error:
            raise BrokenError("the worker exited or closed the connection") from error
        # A crash closes the connection too, and would pass for the end of such a response.
        if outcome.ending == "succeeded" and ends_at_close(response) and not await self._is_alive():
            raise BrokenError("the worker exited")
        return outcome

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

    def _url(self, query: dict[str, str]) -> URL:
        host, port, _ = self._address
        authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        url = URL(f"http://{authority}{settings_of(self._task).path}", encoded=True)
        return url.with_query(query) if query else url

    def _socket(self, info: aiohttp.AddrInfoType) -> socket.socket:
        family, kind, *_ = info
        return socket_in(self._address.netns, family, kind)
