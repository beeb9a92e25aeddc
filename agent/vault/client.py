"""A small client for Vault's HTTP API. It also works with OpenBao."""

import asyncio
import json
import os
import ssl
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, Protocol
from urllib.parse import quote

import aiohttp
import msgspec
from yarl import URL

from nomadpy.agent.connection_errors import describe_failure
from nomadpy.config.integrations.vault import VaultCluster, is_valid_address
from nomadpy.pki.pem import load_certificate, plain_path
from nomadpy.runtime.errors import IndefiniteError, InvalidRequestError
from nomadpy.runtime.network.http_proxy import find_proxy_unless_private, through, without_logins

TIMEOUT_S = 30.0
MAX_RESPONSE = 2 << 20
MAX_CONNECTIONS = 32
_MAX_MESSAGE = 300
_TEMPORARY = (408, 412, 429, 473)


class VaultUnavailableError(IndefiniteError):
    """Vault is sealed, unreachable or failing. A retry may succeed."""

    code = "vault-unavailable"


class VaultRejectedError(InvalidRequestError):
    """Vault rejected the request. `status` is its HTTP status."""

    code = "vault-rejected"


class Request(NamedTuple):
    """path: below /v1/, not percent-encoded. query: percent-encoded. body: JSON."""

    method: str
    path: str
    query: str = ""
    body: str = ""
    token: str = ""
    namespace: str = ""

    def __repr__(self) -> str:
        """Omit the token and the body."""
        return f"Request({self.method} {self.path})"


class Auth(msgspec.Struct, frozen=True):
    """The token in a response. A lease_duration of 0 never expires."""

    client_token: str = ""
    lease_duration: int = 0
    renewable: bool = False

    def __repr__(self) -> str:
        """Omit the token."""
        return f"Auth(lease_duration={self.lease_duration})"


class _Envelope(msgspec.Struct, frozen=True):
    lease_id: str | None = None
    lease_duration: int | None = None
    renewable: bool | None = None
    data: dict[str, Any] | None = None
    auth: Auth | None = None


class Response:
    """A successful response. text: its JSON, for templates."""

    def __init__(self, text: str) -> None:
        """Raises ValueError if `text` is not a response from Vault."""
        envelope = msgspec.json.decode(text, type=_Envelope)
        self.text = text
        self.lease_id = envelope.lease_id or ""
        self.lease_duration_s = envelope.lease_duration or 0
        self.renewable = bool(envelope.renewable)
        self.data = envelope.data or {}
        self.auth = envelope.auth


class Transport(Protocol):
    """Sends requests to one Vault cluster."""

    async def send(self, request: Request) -> tuple[int, bytes]:
        """Return the status and body. Raises VaultUnavailableError, and VaultRejectedError for an oversized response."""
        ...

    async def close(self) -> None:
        """Close idle connections."""
        ...


class VaultClient:
    """Turns Vault's responses into values and errors. Errors never contain tokens or request parameters."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    async def call(self, request: Request) -> Response:
        """Raises VaultUnavailableError or VaultRejectedError."""
        status, body = await self.transport.send(request)
        if status in (200, 204):
            try:
                return Response(body.decode() or "{}")
            except ValueError, RecursionError:
                raise VaultUnavailableError("Vault returned an invalid response") from None
        reason = _reason(body, _secrets_of(request))
        if status == 503 and "sealed" in reason:
            raise VaultUnavailableError("Vault is sealed")
        message = f"Vault returned {status}: {reason}" if reason else f"Vault returned {status}"
        if 400 <= status < 500 and status not in _TEMPORARY:
            raise VaultRejectedError(message, status=status)
        raise VaultUnavailableError(message)

    async def find(self, request: Request) -> Response | None:
        """Like `call`, but return None if the path does not exist."""
        try:
            return await self.call(request)
        except VaultRejectedError as error:
            if error.status != 404:
                raise
            return None


def _secrets_of(request: Request) -> list[str]:
    """Vault's errors may quote the request. A role's name is not secret, and explains most failed logins."""
    values: list[Any] = [request.token]
    body = json.loads(request.body or "{}")
    for fields in (body, body.get("data")):
        if isinstance(fields, Mapping):
            values += [value for key, value in fields.items() if key != "role"]
    return [value for value in values if isinstance(value, str) and len(value) > 3]


def _reason(body: bytes, secrets: Iterable[str]) -> str:
    try:
        errors = msgspec.json.decode(body, type=_Errors).errors
    except ValueError, RecursionError:
        return ""
    text = "; ".join(errors)
    for secret in sorted(secrets, key=len, reverse=True):
        for form in (secret, json.dumps(secret)[1:-1]):
            text = text.replace(form, "[redacted]")
    # Vault formats several errors as "2 errors occurred:" and a bulleted list.
    text = "; ".join(text.split("\n\t* ")[1:]) or text
    return " ".join(text.split())[:_MAX_MESSAGE]


class _Errors(msgspec.Struct):
    errors: list[str] = []


class HttpTransport:
    """A Transport over HTTP. TLS files are loaded on first use and after a failure, so they may appear or change later."""

    def __init__(self, cluster: VaultCluster) -> None:
        self._cluster = cluster
        self._session: aiohttp.ClientSession | None = None
        self._tls: ssl.SSLContext | None = None

    async def send(self, request: Request) -> tuple[int, bytes]:
        """See Transport."""
        address = self._cluster.address.rstrip("/")
        if not is_valid_address(address):
            raise VaultUnavailableError("the Vault address is not a valid http:// or https:// URL")
        if not (request.token + request.namespace).isprintable():
            raise VaultRejectedError("the Vault token or namespace contains control characters")
        query = f"?{quote(request.query, safe='=&%+')}" if request.query else ""
        proxy = None
        try:
            url = URL(f"{URL(address)}/v1/{quote(request.path)}{query}", encoded=True)
            async with asyncio.timeout(TIMEOUT_S):
                proxy = await find_proxy_unless_private(address)
                return await self._send(request, url, proxy, may_redirect=True)
        except TimeoutError:
            reason = f"no response within {TIMEOUT_S:g}s"
        except (aiohttp.ClientError, OSError, ValueError) as cause:
            reason = without_logins(_describe(cause))
        self._tls = None
        raise VaultUnavailableError(f"cannot reach Vault at {address}{through(proxy)}: {reason}")

    async def close(self) -> None:
        """See Transport."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def _send(
        self, request: Request, url: URL, proxy: str | None, *, may_redirect: bool
    ) -> tuple[int, bytes]:
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=MAX_CONNECTIONS),
                cookie_jar=aiohttp.DummyCookieJar(),
            )
        is_tls = url.scheme == "https"
        if is_tls and self._tls is None:
            self._tls = await asyncio.to_thread(_tls_context, self._cluster)
        headers = {
            "X-Vault-Request": "true",
            "X-Vault-Token": request.token,
            "X-Vault-Namespace": request.namespace,
            "Content-Type": "application/json" if request.body else "",
        }
        async with self._session.request(
            request.method,
            url,
            data=request.body.encode() or None,
            headers={name: value for name, value in headers.items() if value},
            ssl=self._tls or True,
            server_hostname=self._cluster.tls_server_name or None if is_tls else None,
            allow_redirects=False,
            proxy=proxy,
        ) as response:
            location = response.headers.get("Location", "")
            if not (response.status == 307 and location and may_redirect):
                return response.status, await _body(response)
        # A standby redirects to the active server.
        target = url.join(URL(location))
        if is_tls and target.scheme != "https":
            raise VaultUnavailableError(
                "Vault redirected to an address without TLS; check its api_addr"
            )
        proxy = await find_proxy_unless_private(str(target))
        return await self._send(request, target, proxy, may_redirect=False)


async def _body(response: aiohttp.ClientResponse) -> bytes:
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) > MAX_RESPONSE:
            raise VaultRejectedError(f"Vault's response is larger than {MAX_RESPONSE >> 20} MiB")
    return bytes(body)


def _tls_context(cluster: VaultCluster) -> ssl.SSLContext:
    """Raises VaultUnavailableError."""
    files = [cluster.ca_file] if cluster.ca_file else []
    current = cluster.ca_path
    try:
        if cluster.ca_path and not files:
            files = sorted(entry.path for entry in os.scandir(cluster.ca_path) if entry.is_file())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if not (cluster.ca_file or cluster.ca_path):
            context.load_default_certs()
        for current in files:
            context.load_verify_locations(plain_path(current))
        if cluster.cert_file:
            current = " or ".join(filter(None, (cluster.cert_file, cluster.key_file)))
            load_certificate(context, cluster.cert_file, cluster.key_file, may_prompt=False)
    except OSError as cause:
        raise VaultUnavailableError(
            f"cannot load the TLS file {current} for Vault: {cause.strerror}"
        ) from cause
    if cluster.tls_skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def _describe(cause: Exception) -> str:
    if isinstance(cause, aiohttp.ClientConnectorCertificateError):
        return f"its certificate is not trusted ({getattr(cause.certificate_error, 'verify_message', '')})"
    return describe_failure(cause)
