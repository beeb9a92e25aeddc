"""Forward one database's S3 requests to the cluster's storage. A server checks and signs each of them."""

import asyncio
import functools
import hashlib
import importlib
import re
import socket
import ssl

import aiohttp
from aiohttp import web
from msgspec.structs import replace

from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.backups import layout, signed_requests
from nomadpy.backups.database_scope import DatabaseScope
from nomadpy.backups.s3 import CONNECT_TIMEOUT_S, as_file
from nomadpy.backups.signed_requests import DIGEST, only
from nomadpy.models.cluster.backup_calls import DatabaseRequest, RelayGrant, SignedRequest
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from nomadpy.runtime.event_loop.accept import accept_connection

log = logs.get(__name__)

MAX_CONNECTIONS = 32
_UPLOAD_HEADERS = ("content-length", "content-md5", DIGEST)


class Relay:
    """The caller is identified by the socket, which is in its network namespace."""

    def __init__(self, namespace: str, stanza: str, servers: PolicyTasks) -> None:
        self._base = DatabaseRequest(namespace=namespace, stanza=stanza, method="")
        self._servers = servers
        self._grant = functools.partial(servers.grant, namespace)

    async def serve(self, listening: socket.socket) -> None:
        """Serve until canceled."""
        loop = asyncio.get_running_loop()
        async with signed_requests.new_session() as session:
            server = web.Server(
                functools.partial(self._handle, session), access_log=None, auto_decompress=False
            )
            try:
                while True:
                    try:
                        connection, _ = await accept_connection(listening)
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
            grant = await self._grant()
            wanted, body = await self._parse(grant, request)
            if grant.storage.secret_access_key:
                signed = await _sign_locally(session, grant, wanted)
            else:
                signed = await self._servers.authorize(wanted)
            if signed is None:
                is_bulk = request.method == "POST"
                return web.Response(text="<DeleteResult/>") if is_bulk else web.Response(status=204)
            ca_pem = grant.storage.ca_pem
            async with signed_requests.send(session, signed, ca_pem, body) as upstream:
                if upstream.status >= 300:
                    return _error(upstream.status, await signed_requests.error_code(upstream))
                response.set_status(upstream.status)
                response.headers.update(only(upstream.headers, signed_requests.RESPONSE_HEADERS))
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
        except PermissionDeniedError:
            return _error(403, "NotThisDatabasesBackups")
        except (aiohttp.ClientError, NomadError, OSError, ValueError) as error:
            if not response.prepared:
                if isinstance(error, NomadError):
                    log.warning("a database's backup request failed", error=error.message)
                return _error(502, f"StorageUnreachable.{type(error).__name__}")
            # Ending the response normally would pass off a truncated object as complete.
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _parse(
        self, grant: RelayGrant, request: web.BaseRequest
    ) -> tuple[DatabaseRequest, aiohttp.StreamReader | bytes | None]:
        """Return what to ask the servers for, and the body to send."""
        bucket, _, key = request.path.removeprefix("/").partition("/")
        if bucket != layout.bucket_name(grant.storage):
            raise PermissionDeniedError("another bucket")
        query = dict(request.query)
        wanted = replace(self._base, method=request.method, key=key, query=query)
        if request.method == "PUT":
            headers = only(request.headers, _UPLOAD_HEADERS)
            if "content-length" not in headers or DIGEST not in headers:
                raise PermissionDeniedError("an upload needs a length and a digest")
            return replace(wanted, headers=headers), request.content
        if request.method == "DELETE" and not query:
            return replace(wanted, deleted=[key]), None
        if request.method != "POST":
            return replace(wanted, headers=only(request.headers, ("range",))), None
        body = await request.read()
        if (key, list(query)) == ("", ["delete"]):
            keys = re.findall(r"<Key>([^<]*)</Key>", body.decode("latin-1"))
            return replace(wanted, deleted=keys), None
        return replace(wanted, headers={DIGEST: hashlib.sha256(body).hexdigest()}), body or None


async def _sign_locally(
    session: aiohttp.ClientSession, grant: RelayGrant, request: DatabaseRequest
) -> SignedRequest | None:
    """Nodes get the storage key until an upgrade from 0.5 is finalized, because those servers sign nothing."""
    scope = DatabaseScope(
        grant.repositories, request.stanza, source=None, read_only=grant.read_only
    )
    sign = functools.partial(signed_requests.sign, grant.storage)
    await asyncio.to_thread(importlib.import_module, "botocore.auth")
    if not request.deleted:
        scope.check(request.method, request.key, request.query)
        return sign(request.method, request.key, request.query, request.headers)
    for key in request.deleted:
        scope.check("DELETE", key, {})
        signed = sign("DELETE", key)
        async with signed_requests.send(session, signed, grant.storage.ca_pem) as response:
            response.raise_for_status()
    return None


def _error(status: int, code: str) -> web.Response:
    return web.Response(status=status, reason=code, text=f"<Error><Code>{code}</Code></Error>")


@functools.lru_cache(maxsize=2)
def _server_context(pem: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with as_file(pem) as path:
        context.load_cert_chain(path)
    return context
