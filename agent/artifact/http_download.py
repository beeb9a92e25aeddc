"""Download over HTTP and HTTPS, enforcing the operator's network denylist.

Every address is checked at connect time, so neither DNS nor a redirect can bypass the denylist. The standard proxy
environment variables are honored; with a proxy, it is the proxy that decides what can be reached.
"""

import asyncio
import contextlib
import contextvars
import errno
import hashlib
import socket
import ssl
import zlib
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.urls import request_url
from nomadpy.config.addresses import is_ip, join_host_port
from nomadpy.pki.pem import system_context
from nomadpy.runtime.network.http_proxy import proxy_for, through, without_logins

MAX_REDIRECTS = 10
_CHUNK = 1 << 20
_GZIP = 16 + zlib.MAX_WBITS
_SILENCE_S = 60.0
_CONFINED_CONNECT_S = 15.0
"""Network policy drops packets, so a blocked connection can only time out."""
_NAMESPACE = contextvars.ContextVar("namespace", default="")
"""The current request's network namespace. The HTTP client gives its socket factory nothing but the address."""
_PROXY = contextvars.ContextVar[str | None]("proxy", default=None)
"""The current request's proxy, which may differ after a redirect."""
_POLICY_HINT = ". Downloads use the group's network, so network policy must allow the connection: check this job's `egress { allow }` and the server's `allow_from`"
_MOVED = (301, 302, 303, 307, 308)
_RETRYABLE_STATUSES = (408, 425, 429)
"""HTTP errors that may succeed on retry."""
_SAME_ORIGIN_HEADERS = (
    "authorization",
    "cookie",
    "host",
    "proxy-authorization",
    "x-amz-security-token",
)


class _Resolver(AbstractResolver):
    """A DNS resolver that rejects denied addresses."""

    def __init__(self, settings: ArtifactSettings) -> None:
        self._settings = settings
        self._resolver = aiohttp.ThreadedResolver()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        results = await self._resolver.resolve(host, port, family)
        for result in results:
            self._settings.check_address(result["host"])
        return results

    async def close(self) -> None:
        await self._resolver.close()


def check_host(host: str, settings: ArtifactSettings) -> None:
    """Raise ArtifactError if the host is a denied IP address. Hostnames are checked when they are resolved."""
    if not is_ip(host.partition("%")[0]):
        try:
            # Forms such as 127.1 and 2130706433, which the HTTP client may connect to without resolving them.
            host = socket.inet_ntoa(socket.inet_aton(host))
        except OSError, ValueError:
            return
    settings.check_address(host)


async def download(
    url: str,
    target: Path,
    settings: ArtifactSettings,
    *,
    headers: Mapping[str, str],
    insecure: bool = False,
    counted: Sequence[hashlib._Hash] = (),
    decode: bool = False,
) -> None:
    """Download the URL to a new file. counted: hashes to update. insecure: skip certificate verification.

    decode: undo `Content-Encoding: gzip`, which object stores send whether or not it was requested.

    Raises ArtifactError, whose message omits the URL's query string.
    """
    connector = aiohttp.TCPConnector(
        resolver=_Resolver(settings), limit=1, force_close=True, socket_factory=_socket
    )
    timeout = aiohttp.ClientTimeout(
        total=settings.web_timeout_s,
        sock_read=_SILENCE_S,
        sock_connect=_CONFINED_CONNECT_S if settings.network else None,
    )
    session = aiohttp.ClientSession(
        connector=connector,
        timeout=timeout,
        cookie_jar=aiohttp.DummyCookieJar(),
        # Request the file unencoded. Some servers report a compressed archive as content encoding.
        headers={"Accept-Encoding": "identity"},
        auto_decompress=False,
    )
    try:
        async with session:
            where = request_url(url)
            async with _response(session, where, settings, dict(headers), insecure) as response:
                await _write(response, target, settings, counted, decode=decode)
    except aiohttp.ConnectionTimeoutError as cause:
        hint = _POLICY_HINT if _NAMESPACE.get() else ""
        raise ArtifactError(
            f"the connection{through(_PROXY.get())} timed out{hint}", recoverable=True
        ) from cause
    except TimeoutError as cause:
        raise ArtifactError(
            f"the server stopped responding, or the download took more than {settings.web_timeout_s:g} s",
            recoverable=True,
        ) from cause
    except aiohttp.ClientError as cause:
        is_refused = getattr(cause, "errno", None) == errno.ECONNREFUSED
        hint = _POLICY_HINT if is_refused and _NAMESPACE.get() else ""
        if proxy := _PROXY.get():
            hint = f" (sent{through(proxy)})"
        raise ArtifactError(without_logins(_reason(cause)) + hint, recoverable=True) from None
    except ValueError as cause:
        # The error message may contain a secret.
        raise ArtifactError(
            "invalid request: check the host and port, that no header contains a line break, and "
            "that credentials are not set in both the URL and a header"
        ) from cause


@contextlib.asynccontextmanager
async def _response(
    session: aiohttp.ClientSession,
    where: URL,
    settings: ArtifactSettings,
    headers: dict[str, str],
    insecure: bool,
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Follow redirects to a successful response."""
    options: dict[str, Any] = {"ssl": _insecure_tls_context() if insecure else system_context()}
    for _ in range(MAX_REDIRECTS + 1):
        check_host(where.host or "", settings)
        namespace, proxy = route_to(where.scheme, where.host or "", settings, where.port)
        _NAMESPACE.set(namespace)
        _PROXY.set(proxy)
        async with session.get(
            where, headers=headers, allow_redirects=False, proxy=proxy, **options
        ) as response:
            if response.status in _MOVED and "Location" in response.headers:
                moved = where.join(request_url(response.headers["Location"]))
                if moved.scheme not in ("http", "https"):
                    raise ArtifactError(f"redirects to {moved.scheme} URLs are not allowed")
                if moved.origin() != where.origin():
                    headers = {
                        k: v for k, v in headers.items() if k.lower() not in _SAME_ORIGIN_HEADERS
                    }
                where = moved
                continue
            if response.status != 200:
                passing = response.status >= 500 or response.status in _RETRYABLE_STATUSES
                raise ArtifactError(
                    f"the server returned {response.status} {response.reason}",
                    recoverable=passing,
                    answer_status=response.status,
                )
            yield response
            return
    raise ArtifactError(f"stopped after {MAX_REDIRECTS} redirects")


async def _write(
    response: aiohttp.ClientResponse,
    target: Path,
    settings: ArtifactSettings,
    hashes: Sequence[hashlib._Hash],
    *,
    decode: bool,
) -> None:
    max_bytes = settings.most_bytes
    too_large = ArtifactError(
        f"the download exceeds {max_bytes:,} bytes, the limit set by artifact.http_max_size"
    )
    if (response.content_length or 0) > max_bytes:
        raise too_large
    total = 0

    is_encoded = decode and response.headers.get("Content-Encoding", "").lower() == "gzip"
    decoder = zlib.decompressobj(wbits=_GZIP) if is_encoded else None

    def write_chunk(data: bytes) -> None:
        nonlocal total
        for piece in _decoded(decoder, data) if decoder else (data,):
            total += len(piece)
            if total > max_bytes:
                raise too_large
            file.write(piece)
            for hasher in hashes:
                hasher.update(piece)

    with target.open("xb") as file:
        async for data in response.content.iter_chunked(_CHUNK):
            try:
                await asyncio.to_thread(write_chunk, data)
            except OSError as cause:
                raise ArtifactError(
                    f"cannot write the file: {cause.strerror}", recoverable=True
                ) from cause
    if decoder and not decoder.eof:
        raise ArtifactError("the gzip response is truncated", recoverable=True)


def _decoded(decoder: zlib._Decompress, data: bytes) -> Iterator[bytes]:
    """Decompress in bounded pieces, since a few bytes can expand to gigabytes."""
    try:
        while piece := decoder.decompress(data, _CHUNK):
            yield piece
            data = decoder.unconsumed_tail
    except zlib.error as cause:
        raise ArtifactError(f"the gzip response is invalid: {cause}") from cause
    if decoder.unused_data:
        raise ArtifactError("the gzip response has trailing data")


def _insecure_tls_context() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def route_to(
    scheme: str, host: str, settings: ArtifactSettings, port: int | None = None
) -> tuple[str, str | None]:
    """Return the network namespace to connect from ("" for the host's), and the proxy to use.

    The proxy is never dialed from a group network, where a task could listen at its address and read its credentials.
    """
    authority = join_host_port(host, port or (443 if scheme == "https" else 80))
    try:
        network, proxy = settings.network, proxy_for(f"{scheme}://{authority}")
    except ValueError as error:
        raise ArtifactError(f"the node's {error}") from None
    if network is None or (proxy and network.may_use_proxy):
        return "", proxy
    return network.path, None


def _socket(info: aiohttp.AddrInfoType) -> socket.socket:
    return socket_in(_NAMESPACE.get(), *info[:3])


def _reason(cause: aiohttp.ClientError) -> str:
    """Describe the error without the URL, which some exceptions include with its query string."""
    if isinstance(cause, aiohttp.ClientConnectorError):
        return f"cannot connect to {cause.host}: {cause.os_error.strerror or cause.os_error}"
    if isinstance(cause, aiohttp.InvalidURL):
        return "invalid URL"
    if isinstance(cause, aiohttp.ClientResponseError):
        return f"invalid response from the server or proxy: {cause.message}"
    return str(cause) or type(cause).__name__
