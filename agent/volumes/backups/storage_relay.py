"""Serve restic's REST protocol on a loopback port, from the cluster's storage, without that storage's key.

A server checks and signs each request, and the data goes directly to the bucket.
"""

import asyncio
import base64
import contextlib
import hashlib
import hmac
import os
import re
import socket
import tempfile
from collections.abc import AsyncIterator, Callable
from typing import IO, NoReturn
from xml.etree import ElementTree

import aiohttp
import msgspec
from aiohttp import web
from msgspec.structs import replace

from nomadpy.agent.volumes.backups.errors import BackupError
from nomadpy.agent.volumes.backups.restic import (
    read_only,
)
from nomadpy.agent.volumes.backups.storage_settings import ENDPOINT_VARIABLE, OUTAGE_WAIT_S
from nomadpy.backups import layout, outages, signed_requests
from nomadpy.backups.s3 import StorageError
from nomadpy.backups.signed_requests import DIGEST, NO_SUCH_KEY, only
from nomadpy.config.integrations.restic import VolumeBackupsBlock
from nomadpy.models.cluster.backup_calls import (
    RepositoryName,
    RepositoryRequest,
    SignedRequest,
)
from nomadpy.models.cluster.backups import Storage
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods.backups import AUTHORIZE_REPOSITORY, OPEN_REPOSITORY
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)

log = logs.get(__name__)

CALL_TIMEOUT_S = 90.0
_MIN_PATIENCE_S = 20.0
_RETRY_S = 1.0
_CHUNK_BYTES = 256 << 10
_PATH = re.compile(r"/[^/]+/(?:(config)|(data|index|keys|locks|snapshots)/([0-9a-f]{64})?)?")
_LISTING = "application/vnd.x.restic.rest.v2"


class _RejectedError(Exception):
    """The storage responded with an error."""

    def __init__(self, status: int, code: str) -> None:
        # restic takes any 404 for a missing file, which a missing bucket is not.
        self.status = 502 if status == 404 and code != NO_SUCH_KEY else status
        self.code = code


class StorageRelay:
    """A URL's user name says which repository it is, and its password keeps this host's other processes out."""

    def __init__(
        self, caller: Caller, credentials: Callable[[], tuple[str, str]], entropy: Entropy
    ) -> None:
        self.storage = Storage(url="")
        """The destination, without its key."""
        self._caller = caller
        self._credentials = credentials
        self._secret = entropy.token_bytes(32).hex()
        self._listening = socket.create_server(("127.0.0.1", 0))

    async def run(self) -> NoReturn:
        """Serve until canceled."""
        with self._listening:
            async with signed_requests.new_session() as self._session:
                server = web.Server(
                    self._handle, access_log=None, auto_decompress=False, handler_cancellation=True
                )
                listener = await asyncio.get_running_loop().create_server(
                    server, sock=self._listening
                )
                try:
                    await asyncio.Event().wait()
                finally:
                    listener.close()
                    server.pre_shutdown()
                    await server.shutdown(0.1)
        raise AssertionError

    async def open(
        self, name: RepositoryName, outage_wait_s: float
    ) -> list[tuple[str, VolumeBackupsBlock]]:
        """Return the location and settings of the repository for new backups, and then of the earlier ones.

        Raises BackupError.
        """
        endpoint, request = layout.endpoint(self.storage), RepositoryRequest(repository=name)
        await asyncio.to_thread(signed_requests.client_context, self.storage.ca_pem)
        try:
            async with outages.watched(endpoint, outage_wait_s):
                reply = await self._call(OPEN_REPOSITORY, request, outage_wait_s)
        except StorageError as error:
            raise BackupError(error.message) from None
        except NomadError as error:
            raise BackupError(f"cannot open the backup repository: {error.message}") from None
        port, blocks = self._listening.getsockname()[1], []
        for location in reply.locations:
            user = msgspec.msgpack.encode(replace(request, location=location.url)).hex()
            block = VolumeBackupsBlock(
                repository=f"rest:http://{user}:{self._secret}@127.0.0.1:{port}",
                environment={"RESTIC_PASSWORD": location.password, ENDPOINT_VARIABLE: endpoint},
            )
            blocks.append((location.url, block if location.is_writable else read_only(block)))
        return blocks

    async def _call[R: msgspec.Struct](
        self, method: Method[RepositoryRequest, R], request: RepositoryRequest, patience_s: float
    ) -> R:
        """Retry, so that a backup outlasts an election."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + max(patience_s, _MIN_PATIENCE_S)
        while True:
            node_id, secret_id = self._credentials()
            request = replace(request, node_id=node_id, secret_id=secret_id)
            try:
                return await self._caller.call(method, request, timeout_s=CALL_TIMEOUT_S)
            except InvalidRequestError, NotFoundError, PermissionDeniedError:
                raise
            except NomadError:
                if loop.time() >= deadline_s:
                    raise
            await asyncio.sleep(_RETRY_S)

    async def _authorize(self, request: RepositoryRequest) -> SignedRequest | None:
        return (await self._call(AUTHORIZE_REPOSITORY, request, OUTAGE_WAIT_S)).signed

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """restic prints the status line's reason. It is constant, because the agent searches restic's errors for phrases."""
        if (base := self._authenticate(request)) is None:
            return web.Response(status=401)
        if (match := _PATH.fullmatch(request.path)) is None:
            return web.Response(status=400)
        wanted = replace(base, kind=match[1] or match[2] or "", name=match[3] or "")
        try:
            if not wanted.kind:
                return web.Response()  # A bucket has no directories to create.
            if wanted.kind != "config" and not wanted.name:
                return await self._list(wanted)
            if request.method in ("GET", "HEAD"):
                return await self._read(wanted, request)
            if request.method == "POST":
                await self._store(wanted, request)
            elif request.method != "DELETE":
                return web.Response(status=405)
            elif signed := await self._authorize(replace(wanted, method="DELETE")):
                async with self._send(signed):
                    pass
        except _RejectedError as error:
            return web.Response(status=error.status, reason=error.code)
        except NomadError as error:
            log.warning("the servers rejected a backup request", error=error.message)
            is_denied = isinstance(error, PermissionDeniedError)
            return web.Response(
                status=403 if is_denied else 502,
                reason=f"{'Denied' if is_denied else 'Failed'} by the servers; see the agent's log",
            )
        except (aiohttp.ClientError, OSError, ValueError, ElementTree.ParseError) as error:
            return web.Response(status=502, reason=f"StorageUnreachable.{type(error).__name__}")
        return web.Response()

    def _authenticate(self, request: web.BaseRequest) -> RepositoryRequest | None:
        try:
            login = base64.b64decode(request.headers["Authorization"].removeprefix("Basic "))
            user, _, password = login.partition(b":")
            if not hmac.compare_digest(password, self._secret.encode()):
                return None
            return msgspec.msgpack.decode(bytes.fromhex(user.decode()), type=RepositoryRequest)
        except KeyError, ValueError, msgspec.DecodeError:
            return None

    @contextlib.asynccontextmanager
    async def _exchange(
        self, request: RepositoryRequest, body: IO[bytes] | None = None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Wait out an outage. The caller of restic notices it, and stops restic if it lasts."""
        async with contextlib.AsyncExitStack() as stack:
            loop = asyncio.get_running_loop()
            deadline_s = loop.time() + 2 * OUTAGE_WAIT_S
            while True:
                signed = await self._authorize(request)
                assert signed is not None
                try:
                    response = await stack.enter_async_context(self._send(signed, body))
                    break
                except aiohttp.ClientSSLError:
                    raise
                except aiohttp.ClientConnectorError, TimeoutError:
                    if loop.time() >= deadline_s:
                        raise
                await asyncio.sleep(_RETRY_S)
            yield response

    @contextlib.asynccontextmanager
    async def _send(
        self, signed: SignedRequest, body: IO[bytes] | None = None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        chunks = _chunks(body) if body else None
        async with signed_requests.send(
            self._session, signed, self.storage.ca_pem, chunks
        ) as response:
            if response.status >= 300:
                raise _RejectedError(response.status, await signed_requests.error_code(response))
            yield response

    async def _list(self, wanted: RepositoryRequest) -> web.Response:
        files: list[dict[str, str | int]] = []
        while True:
            async with self._exchange(replace(wanted, method="LIST")) as upstream:
                page = ElementTree.fromstring(await upstream.read())  # noqa: S314 - the operator's storage
            for entry in page.iterfind("{*}Contents"):
                name = entry.findtext("{*}Key", "").rpartition("/")[2]
                files.append({"name": name, "size": int(entry.findtext("{*}Size", "0"))})
            if page.findtext("{*}IsTruncated") != "true":
                return web.Response(body=msgspec.json.encode(files), content_type=_LISTING)
            # A partial listing would make a prune delete data that is in use.
            if not (token := page.findtext("{*}NextContinuationToken")):
                raise _RejectedError(502, "IncompleteListing")
            wanted = replace(wanted, continuation=token)

    async def _read(
        self, wanted: RepositoryRequest, request: web.BaseRequest
    ) -> web.StreamResponse:
        # restic starts by checking for the config, and only the response to a GET says what is wrong.
        method = "GET" if wanted.kind == "config" else request.method
        wanted = replace(wanted, method=method, headers=only(request.headers, ("range",)))
        async with self._exchange(wanted) as upstream:
            headers = only(upstream.headers, signed_requests.RESPONSE_HEADERS)
            response = web.StreamResponse(status=upstream.status, headers=headers)
            await response.prepare(request)
            try:
                async for chunk in upstream.content.iter_any():
                    if request.method == "GET":
                        await response.write(chunk)
            except aiohttp.ClientError, OSError:
                # Ending the response normally would pass off a truncated object as complete.
                if request.transport is not None:
                    request.transport.abort()
        return response

    async def _store(self, wanted: RepositoryRequest, request: web.BaseRequest) -> None:
        """The file is spooled, because a bucket with an object lock requires its MD5 digest in advance."""
        sha256, md5 = hashlib.sha256(), hashlib.md5(usedforsecurity=False)
        with tempfile.TemporaryFile() as file:

            def append(chunk: bytes) -> None:
                sha256.update(chunk)
                md5.update(chunk)
                file.write(chunk)
                file.flush()

            while chunk := await request.content.read(_CHUNK_BYTES):
                await asyncio.to_thread(append, chunk)
            headers = {
                DIGEST: sha256.hexdigest(),
                "content-md5": base64.b64encode(md5.digest()).decode(),
                "content-length": str(file.tell()),
            }
            async with self._exchange(replace(wanted, method="PUT", headers=headers), file):
                pass


async def _chunks(file: IO[bytes]) -> AsyncIterator[bytes]:
    offset = 0
    while chunk := await asyncio.to_thread(os.pread, file.fileno(), _CHUNK_BYTES, offset):
        offset += len(chunk)
        yield chunk
