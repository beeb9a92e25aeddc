"""Serve the API on a Unix socket in each task's directory.

Tasks authenticate with a token, such as their workload identity. Without ACLs, the sockets are as open as the API's port: to
everyone, or to no one if client certificates are required.
"""

import asyncio
import contextlib
import errno
import os
import socket
import ssl
import stat
from collections.abc import Iterator

from aiohttp import web

from nomadpy.api.context import Api
from nomadpy.api.listener.server import ApiServer
from nomadpy.api.messages import Request
from nomadpy.api.request import token_of
from nomadpy.runtime.descriptors import open_fd
from nomadpy.runtime.errors import DefiniteError, PermissionDeniedError

BACKLOG = 128


class TaskSockets:
    """A client's task sockets. They accept no requests until `serve` is called."""

    def __init__(self) -> None:
        self._server: ApiServer | None = None
        self._open: dict[str, tuple[asyncio.Server, str]] = {}
        self._opening = asyncio.Lock()
        self._started = False

    def serve(self, app: web.Application) -> None:
        """Set the application, which comes from create_app with `admit_task` and no addresses."""
        self._server = ApiServer(app)

    async def open(self, folder: str, name: str) -> None:
        """Serve on a socket in this directory, unless one is already open. Raises OSError."""
        assert self._server is not None  # set before the agent runs
        async with self._opening:
            if folder in self._open:
                return
            if not self._started:
                await self._server.start()
                self._started = True
            listening = await asyncio.to_thread(_bind, folder, name)
            self._open[folder] = await self._server.serve_socket(listening), name

    def close(self, folder: str) -> None:
        """Close the directory's socket. Idempotent."""
        server, name = self._open.pop(folder, (None, ""))
        if server is not None:
            server.close()
            # If the task replaced the socket, the replacement is removed with the allocation directory.
            with contextlib.suppress(OSError), _pinned(folder, os.O_DIRECTORY) as pinned_dir:
                os.unlink(f"{pinned_dir}/{name}")

    async def stop(self) -> None:
        """Close all sockets. The next agent process reopens them when it reattaches to the tasks."""
        for directory in list(self._open):
            self.close(directory)
        if self._server is not None:
            await self._server.stop()


async def admit_task(api: Api, request: Request) -> None:
    """Reject a request with a missing or unknown token."""
    token = token_of(request)
    if not token:
        raise DefiniteError("Unauthorized", status=401)
    guard = api.guard
    if guard is None or not guard.required:
        tls = api.config.tls
        if tls is not None and tls.verify_mode == ssl.CERT_REQUIRED:
            raise PermissionDeniedError(
                "Forbidden: this API requires client certificates, so tasks can use it only if ACLs are enabled "
                "(acl { enabled = true })"
            )
    elif await guard.who(token) is None:
        raise PermissionDeniedError("Forbidden")


def _bind(directory: str, name: str) -> socket.socket:
    """Create a listening socket without following symlinks, because the task can write to the directory."""
    listening = socket.socket(socket.AF_UNIX)
    try:
        with _pinned(directory, os.O_DIRECTORY) as pinned_dir:
            path = f"{pinned_dir}/{name}"
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
            listening.bind(path)
            with _pinned(path) as bound:
                if not stat.S_ISSOCK(os.stat(bound).st_mode):
                    raise OSError(errno.ENOTSOCK, f"{name} was replaced while it was being created")
                # The directory's permissions control access.
                os.chmod(bound, 0o666)  # noqa: S103
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return listening


@contextlib.contextmanager
def _pinned(path: str, flags: int = 0) -> Iterator[str]:
    """Yield a stable alias of `path` that does not follow symlinks and fits a 107-byte socket address."""
    with open_fd(path, os.O_PATH | os.O_NOFOLLOW | flags) as descriptor:
        yield f"/proc/self/fd/{descriptor}"
