"""Forward one database's S3 requests to the cluster's storage, signed with a credential that the database never sees."""

from __future__ import annotations

import asyncio
import base64
import functools
import hashlib
import re
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from urllib.parse import quote, urlencode

import aiohttp
from aiohttp import web
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from yarl import URL

from nomadpy.agent.backups.relay_scope import DeniedError, Scope
from nomadpy.backups import layout
from nomadpy.backups.s3 import CONNECT_TIMEOUT_S, READ_TIMEOUT_S, StorageError, as_file
from nomadpy.models.cluster.backup_calls import RelayGrant
from nomadpy.models.cluster.backups import Storage
from nomadpy.pki.pem import verifying_context
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.network.http_proxy import proxy_for, route

log = logs.get(__name__)

MAX_CONNECTIONS = 32
_DIGEST = "x-amz-content-sha256"
_REQUEST_HEADERS = ("content-length", "content-md5", "range", _DIGEST)
_RESPONSE_HEADERS = ("content-length", "content-range", "content-type", "etag", "last-modified")


class Relay:
    """The caller is identified by the socket, which is in its network namespace."""

    def __init__(self, stanza: str, grant: Callable[[], Awaitable[RelayGrant]]) -> None:
        self._stanza = stanza
        self._grant = grant

    async def serve(self, listening: socket.socket) -> None:
        """Serve until canceled."""
        loop = asyncio.get_running_loop()
        timeout = aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT_S, sock_read=READ_TIMEOUT_S)
        async with aiohttp.ClientSession(
            timeout=timeout,
            auto_decompress=False,
            skip_auto_headers=("Accept-Encoding", "Content-Type"),
        ) as session:
            server = web.Server(
                functools.partial(self._handle, session), access_log=None, auto_decompress=False
            )
            try:
                while True:
                    try:
                        connection, _ = await loop.sock_accept(listening)
                        with connection:
                            if len(server.connections) < MAX_CONNECTIONS:
                                context = _server_context((await self._grant()).tls_pem)
                                await loop.connect_accepted_socket(
                                    server,
                                    connection.dup(),
                                    ssl=context,
                                    ssl_handshake_timeout=CONNECT_TIMEOUT_S,
                                )
                    except (NomadError, OSError) as error:
                        log.warning(
                            "failed to accept a database's backup connection", error=str(error)
                        )
                        await asyncio.sleep(1)
            finally:
                server.pre_shutdown()
                await server.shutdown(0.1)

    async def _handle(
        self, session: aiohttp.ClientSession, request: web.BaseRequest
    ) -> web.StreamResponse:
        response = web.StreamResponse()
        try:
            async with await self._forward(session, request) as upstream:
                if upstream.status >= 300:
                    # The body can quote the access key and the signed request.
                    code = re.search(rb"<Code>(\w{1,64})</Code>", await upstream.content.read(4096))
                    return _error(upstream.status, code[1].decode() if code else "StorageError")
                response.set_status(upstream.status)
                response.headers.update(_only(upstream.headers, _RESPONSE_HEADERS))
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
        except DeniedError:
            return _error(403, "NotThisDatabasesBackups")
        except (aiohttp.ClientError, NomadError, OSError, ValueError) as error:
            if not response.prepared:
                return _error(502, f"StorageUnreachable.{type(error).__name__}")
            # Ending the response normally would pass off a truncated object as complete.
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _forward(
        self, session: aiohttp.ClientSession, request: web.BaseRequest
    ) -> aiohttp.ClientResponse:
        grant, query = await self._grant(), dict(request.query)
        scope, storage = Scope(grant, self._stanza), grant.storage
        key = scope.key(request.method, request.path, query)
        headers = _only(request.headers, _REQUEST_HEADERS)
        body: aiohttp.StreamReader | bytes | None = request.content
        if request.method != "PUT":
            body = await request.read() if request.method == "POST" else b""
            body = scope.deletion(body) if "delete" in query else body
            headers = _only(headers, ("range",)) | {_DIGEST: hashlib.sha256(body).hexdigest()}
            if body := body or None:
                headers["content-md5"] = base64.b64encode(
                    hashlib.md5(body, usedforsecurity=False).digest()
                ).decode()
        elif "content-length" not in headers or not re.fullmatch(
            r"[0-9a-f]{64}|UNSIGNED-PAYLOAD", headers.get(_DIGEST, "")
        ):
            raise DeniedError
        return await _send(
            session, storage, request.method, _url(storage, key, query), headers, body
        )


async def check_upstream(storage: Storage) -> None:
    """Send a listing as the relay would. Raises StorageError and OSError."""
    url = _url(storage, "", {"list-type": "2", "prefix": layout.directory(storage, layout.CHECKS)})
    headers = {_DIGEST: hashlib.sha256().hexdigest()}
    # Loading the system's CAs would block the event loop.
    await asyncio.to_thread(_client_context, storage.ca_pem)
    try:
        async with (
            aiohttp.ClientSession() as session,
            await _send(session, storage, "GET", url, headers, None) as response,
        ):
            if response.status >= 300:
                raise StorageError(f"HTTP {response.status}{route(url)}")
    except (aiohttp.ClientError, ValueError) as error:
        raise StorageError(type(error).__name__ + route(url)) from None


def _url(storage: Storage, key: str, query: Mapping[str, str]) -> str:
    path = quote(f"/{layout.bucket_name(storage)}/{key}")
    return f"{layout.endpoint(storage)}{path}?{urlencode(query, quote_via=quote)}".removesuffix("?")


async def _send(
    session: aiohttp.ClientSession,
    storage: Storage,
    method: str,
    url: str,
    headers: dict[str, str],
    body: aiohttp.StreamReader | bytes | None,
) -> aiohttp.ClientResponse:
    return await session.request(
        method,
        URL(url, encoded=True),
        headers=_signed(storage, method, url, headers),
        data=body,
        ssl=_client_context(storage.ca_pem),
        allow_redirects=False,
        proxy=proxy_for(url),
    )


def _signed(storage: Storage, method: str, url: str, headers: dict[str, str]) -> dict[str, str]:
    credentials = Credentials(storage.access_key_id, storage.secret_access_key)
    signer = S3SigV4Auth(credentials, "s3", storage.region or layout.DEFAULT_REGION)
    # The body is streamed, and the storage checks it against this digest.
    signer.payload = lambda _: headers[_DIGEST]
    request = AWSRequest(method, url, headers)
    signer.add_auth(request)
    return dict(request.headers.items())


def _only(headers: Mapping[str, str], names: tuple[str, ...]) -> dict[str, str]:
    return {name: headers[name] for name in names if name in headers}


def _error(status: int, code: str) -> web.Response:
    return web.Response(status=status, reason=code, text=f"<Error><Code>{code}</Code></Error>")


@functools.lru_cache(maxsize=2)
def _server_context(pem: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with as_file(pem) as path:
        context.load_cert_chain(path)
    return context


@functools.lru_cache(maxsize=2)
def _client_context(ca_pem: str) -> ssl.SSLContext:
    return verifying_context(cadata=ca_pem or None)
