"""A small client for the HTTP API of an external Consul agent."""

import asyncio
import base64
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

import aiohttp
import msgspec
from yarl import URL

from nomadpy.agent.connection_errors import describe_failure
from nomadpy.config.integrations.consul import Consul
from nomadpy.pki.pem import client_context, load_certificate
from nomadpy.runtime.errors import (
    ConnectionLostError,
    InvalidRequestError,
    PermissionDeniedError,
)
from nomadpy.runtime.network.http_proxy import find_proxy_unless_private, through, without_logins

MAX_RESPONSE = 16 << 20
_MAX_MESSAGE = 300
_UNIX = "unix://"


class ConsulUnavailableError(ConnectionLostError):
    """The Consul agent did not respond."""

    code = "consul-unavailable"


class ConsulFailedError(ConnectionLostError):
    """Consul responded with a server error. It also uses these for some invalid requests."""

    code = "consul-failed"


class Response(msgspec.Struct, frozen=True):
    """`value` is the decoded JSON, or None for an empty body or a 404. `index` is for blocking queries."""

    value: Any
    index: int


class ConsulClient:
    """Sends requests with the agent's TLS settings. TLS files are reloaded after a connection failure."""

    def __init__(self, settings: Consul) -> None:
        self._settings = settings
        self._session: aiohttp.ClientSession | None = None
        self._tls: ssl.SSLContext | None = None

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: Any = None,
        token: str | None = "",
        wait_s: float = 0.0,
    ) -> Response:
        """Send a request to `path`, which is below /v1/ and not percent-encoded. An empty `token` means the agent's, and None means none.

        wait_s: how long a blocking query may take. Raises ConsulUnavailableError, ConsulFailedError, PermissionDeniedError or
        InvalidRequestError, none of which contain a token.
        """
        token = "" if token is None else token or self._settings.token
        address, proxy = self._settings.address, None
        try:
            async with asyncio.timeout(wait_s + self._settings.timeout / 1e9):
                proxy = await find_proxy_unless_private(address)
                status, index, data = await self._send(
                    method, path, query or {}, body, proxy, token
                )
        except (TimeoutError, aiohttp.ClientError, OSError, ValueError) as cause:
            self._tls = None
            raise ConsulUnavailableError(
                f"cannot reach Consul at {address}{through(proxy)}: {without_logins(_describe(cause))}"
            ) from None
        if status == 200 or (status == 404 and method == "GET"):
            return Response(_decoded(data) if status == 200 else None, index)
        text = data.decode(errors="replace")
        for secret in (token, body.get("BearerToken") if isinstance(body, dict) else ""):
            text = text.replace(secret, "[redacted]") if secret else text
        message = f"Consul returned {status}: {' '.join(text.split())[:_MAX_MESSAGE]}"
        if status in (401, 403):
            raise PermissionDeniedError(message)
        if status >= 500 or status == 429:
            raise ConsulFailedError(message)
        raise InvalidRequestError(message, status=status)

    async def close(self) -> None:
        """Close idle connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def _send(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: Any,
        proxy: str | None,
        token: str,
    ) -> tuple[int, int, bytes]:
        settings = self._settings
        is_unix = settings.address.startswith(_UNIX)
        if self._session is None:
            # Every blocking query holds a connection, so a limit would stall the others.
            connector = (
                aiohttp.UnixConnector(settings.address.removeprefix(_UNIX), limit=0)
                if is_unix
                else aiohttp.TCPConnector(limit=0)
            )
            self._session = aiohttp.ClientSession(
                connector=connector, cookie_jar=aiohttp.DummyCookieJar()
            )
        base = "http://localhost" if is_unix else settings.address
        if self._tls is None and base.startswith("https:"):
            self._tls = await asyncio.to_thread(_tls_context, settings)
        headers = {"X-Consul-Token": token} if token else {}
        if settings.auth:
            credentials = settings.auth if ":" in settings.auth else f"{settings.auth}:"
            headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
        if {".", ".."} & set(path.split("/")):
            raise InvalidRequestError("a Consul key or name cannot have . or .. as a path segment")
        target = f"{base}/v1/{quote(path)}{'?' if query else ''}{urlencode(query)}"
        async with self._session.request(
            method,
            URL(target, encoded=True),
            data=None if body is None else msgspec.json.encode(body),
            headers=headers,
            ssl=self._tls or True,
            allow_redirects=False,
            proxy=proxy,
        ) as response:
            data = bytearray()
            async for chunk in response.content.iter_any():
                data += chunk
                if len(data) > MAX_RESPONSE:
                    raise InvalidRequestError(
                        f"Consul's response is larger than {MAX_RESPONSE >> 20} MiB"
                    )
            return response.status, int(response.headers.get("X-Consul-Index", 0)), bytes(data)


def _decoded(data: bytes) -> Any:
    try:
        return msgspec.json.decode(data) if data.strip() else None
    except ValueError, RecursionError:
        raise ConsulFailedError("the response is not JSON; check consul.address") from None


def _tls_context(settings: Consul) -> ssl.SSLContext:
    path = settings.ca_file
    try:
        context = client_context(path)
        if path := settings.cert_file:
            path = " or ".join(filter(None, (path, settings.key_file)))
            load_certificate(context, settings.cert_file, settings.key_file, may_prompt=False)
    except OSError as cause:
        raise ConsulUnavailableError(
            f"cannot load the TLS file {path} for Consul: {cause.strerror}"
        ) from cause
    if settings.verify_ssl is False:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _describe(cause: Exception) -> str:
    if isinstance(cause, TimeoutError):
        return "timed out"
    if isinstance(cause, aiohttp.ClientConnectorCertificateError):
        return "its certificate is not trusted; check consul.ca_file"
    return describe_failure(cause)
