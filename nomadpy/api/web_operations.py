"""/ui/api: the web UI's private routes for what the CLI does with several API requests, such as a stack's rollback.

A worker process runs the same libraries (ui_worker/). It calls back into this agent's API with the user's token, so
every step is authorized and audited as if the user had run the command.
"""

import asyncio
import dataclasses
import socket
import tempfile
from collections.abc import Sequence

from aiohttp import web

from nomadpy.api.context import MEBIBYTE, AnyRoute, Api, Route
from nomadpy.api.dispatch import ENTRY_KEY, Entry
from nomadpy.api.listener.server import ApiServer
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_bytes, require, token_of
from nomadpy.api.response import json_response
from nomadpy.api.routing import ANY_PATH
from nomadpy.api.rpc_handlers import read
from nomadpy.api.ui import SWITCHED_OFF
from nomadpy.rpc.methods import namespaces
from nomadpy.runtime.errors import DefiniteError, IndefiniteError, NotFoundError, TooLargeError
from nomadpy.subprocesses.pool import WorkerEndedError, WorkerPool, WorkerStartError
from nomadpy.subprocesses.web_operations import OperationRequest, OperationResult

MAX_PENDING = 32
MAX_S = 120
MAX_RESTORE_S = 4 * 3600


class WebOperations:
    """One listener's workers, which start on first use and exit when idle."""

    def __init__(self, api: Api, routes: Sequence[AnyRoute]) -> None:
        """routes: those that the workers may call."""
        self._api, self._routes = api, routes
        self._pending: set[asyncio.Task[OperationResult]] = set()
        self._server: ApiServer | None = None
        self._starting = asyncio.Lock()
        # A restore must not hold up the pages.
        self._workers, self._restorers = (
            WorkerPool(
                "nomadpy.ui_worker.process",
                OperationResult,
                processes=2,
                max_s=max_s,
                idle_s=60,
                max_bytes=8 * MEBIBYTE,
            )
            for max_s in (MAX_S, MAX_RESTORE_S)
        )
        self.route = Route("GET PUT", "/ui/api/{operation}/{subject}", self._handle)

    async def close(self, _app: web.Application) -> None:
        """Cancel the operations in progress, and stop the workers."""
        for task in self._pending:
            task.cancel()
        await asyncio.gather(*self._pending, return_exceptions=True)
        await self._workers.close()
        await self._restorers.close()
        if self._server is not None:
            await self._server.stop()

    async def _handle(self, api: Api, request: Request) -> Reply:
        if not api.config.web_interface:
            raise NotFoundError(SWITCHED_OFF.decode())
        namespace = request.query.get("namespace") or "default"
        # This only keeps strangers from starting processes.
        if api.other_region:
            await read(api, request, namespaces.GET, namespace)
        else:
            await require(api, request, "namespace:read-job", place=namespace)
        if len(body := await body_bytes(api, request)) > MEBIBYTE:
            raise TooLargeError("The request exceeds 1 MiB. Use the CLI.")
        if len(self._pending) >= MAX_PENDING:
            raise DefiniteError(
                "This agent is busy with other requests from the web UI. Try again.", status=429
            )
        # The listener owns the task: `close` cancels and awaits it.
        task = asyncio.create_task(self._run(request, namespace, body))  # noqa: TID251
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)
        # Closing the tab must not leave a rollback half done.
        result = await asyncio.shield(task)
        if result.status != 200:
            raise IndefiniteError(
                result.body, status=result.status, subcode=result.subcode, reason=result.reason
            )
        reply = await json_response(request, result.body.encode())
        # A proxy may be set up to cache everything under /ui.
        reply.headers["Cache-Control"] = "no-store"
        return reply

    async def _run(self, request: Request, namespace: str, body: bytes) -> OperationResult:
        is_restore = (request.method, request.match_info["operation"]) == ("PUT", "stack-restore")
        workers = self._restorers if is_restore else self._workers
        server = await self._callback_server()
        try:
            # Only the agent's user can enter the directory.
            with (
                tempfile.TemporaryDirectory(prefix="nomadpy-") as directory,
                socket.create_server(f"{directory}/api", family=socket.AF_UNIX) as listening,
            ):
                call = OperationRequest(
                    method=request.method,
                    operation=request.match_info["operation"],
                    subject=request.match_info["subject"],
                    query={**request.query, "namespace": namespace},
                    token=token_of(request),
                    address=f"unix://{directory}/api",
                    host=request.headers.get("Host", ""),
                    body=body,
                )
                listener = await server.serve_socket(listening.dup())
                try:
                    return await workers.request(call)
                finally:
                    listener.close()
        except TimeoutError:
            cause = f"it took more than {MAX_RESTORE_S if is_restore else MAX_S} seconds"
        except WorkerEndedError:
            cause = "its worker process exited"
        except (OSError, WorkerStartError) as error:
            cause = f"its worker process could not start ({error})"
        return OperationResult(
            503, f"The operation did not finish, because {cause}. Try again, or use the CLI."
        )

    async def _callback_server(self) -> ApiServer:
        async with self._starting:
            if self._server is None:
                config = dataclasses.replace(self._api.config, addresses=())
                api = dataclasses.replace(self._api, config=config, endless=set())
                app = web.Application(client_max_size=config.max_body_bytes)
                entry = app[ENTRY_KEY] = Entry(api, self._routes)
                app.router.add_route("*", ANY_PATH, entry.from_aiohttp)
                self._server = ApiServer(app)
                await self._server.start()
            return self._server
