"""The servers' HTTP client for identity providers, metrics sources and the health webhook, with time and size limits
and the configured CAs.

A GET follows a few same-scheme redirects; a request that carries a secret follows none.
"""

import asyncio
import functools
import ssl
from collections.abc import Awaitable, Callable
from urllib.parse import urljoin, urlsplit

import aiohttp

from nomadpy.pki.pem import plain_pem, verifying_context
from nomadpy.runtime.errors import ProviderError
from nomadpy.runtime.network.http_proxy import (
    find_proxy_unless_private,
    proxy_for,
    through,
    without_logins,
)
from nomadpy.server.kernel.web import IDENTITY_PROVIDER, WebReply, host_of

ANSWER_S = 10.0
MAX_BYTES = 1 << 20
MAX_REDIRECTS = 3
_REDIRECTS = frozenset({301, 302, 303, 307, 308})


async def provider_web(
    url: str,
    *,
    ca_pem: str = "",
    form: dict[str, str] | None = None,
    json: bytes | None = None,
    headers: dict[str, str] | None = None,
    peer: str = IDENTITY_PROVIDER,
) -> WebReply:
    """Send a request to an identity provider. See server/organizations/login/providers.py for the contract."""
    host = peer + host_of(url)
    try:
        async with asyncio.timeout(ANSWER_S):
            is_metrics_source = peer != IDENTITY_PROVIDER and json is None
            choose = find_proxy_unless_private if is_metrics_source else _find_proxy
            host += through(await choose(url))
            # Loading the system's hundred or so CAs takes a while.
            context = await asyncio.to_thread(_tls_context, ca_pem) if _is_tls(url) else None
            timeout = aiohttp.ClientTimeout(total=ANSWER_S)
            async with aiohttp.ClientSession(timeout=timeout) as session:
                redirects = 0 if form or json or headers else MAX_REDIRECTS
                if json is not None:
                    headers = {**(headers or {}), "Content-Type": "application/json"}
                return await _send_request(
                    session, url, context, json or form, headers, redirects, peer, choose
                )
    except TimeoutError as cause:
        raise ProviderError(f"{host} did not respond within {ANSWER_S:g} seconds") from cause
    except aiohttp.ClientHttpProxyError as cause:
        # Omit the cause's text, because the proxy URL in it may contain a password.
        raise ProviderError(
            f"cannot reach {host}: the proxy returned status {cause.status}"
        ) from None
    except (aiohttp.ClientError, OSError, ValueError) as cause:
        raise ProviderError(f"cannot reach {host}: {without_logins(str(cause))}") from None


async def _send_request(
    session: aiohttp.ClientSession,
    url: str,
    context: ssl.SSLContext | None,
    data: dict[str, str] | bytes | None,
    headers: dict[str, str] | None,
    redirects: int,
    peer: str,
    choose_proxy: Callable[[str], Awaitable[str | None]],
) -> WebReply:
    host = peer + host_of(url)
    while True:
        async with session.request(
            "GET" if data is None else "POST",
            url,
            data=data,
            headers={"Accept": "application/json", **(headers or {})},
            ssl=context if context is not None else True,
            allow_redirects=False,
            proxy=await choose_proxy(url),
        ) as response:
            if response.status in _REDIRECTS and redirects:
                to = urljoin(url, response.headers.get("Location", ""))
                if urlsplit(to).scheme != urlsplit(url).scheme:
                    raise ProviderError(f"{host} redirected to a different scheme: {to[:200]}")
                url, redirects = to, redirects - 1
                continue
            body = bytearray()
            async for piece in response.content.iter_any():
                body += piece
                if len(body) > MAX_BYTES:
                    raise ProviderError(
                        f"the response from {host} is larger than {MAX_BYTES} bytes"
                    )
            return WebReply(response.status, bytes(body))


async def _find_proxy(url: str) -> str | None:
    return proxy_for(url)


def _is_tls(url: str) -> bool:
    return urlsplit(url).scheme == "https"


@functools.lru_cache(maxsize=32)
def _tls_context(ca_pem: str) -> ssl.SSLContext:
    """Return a context that trusts these CAs, or the system's for "". Raises ValueError if the PEM
    has no certificates.
    """
    try:
        return verifying_context(cadata=plain_pem(ca_pem.encode()).decode("ascii") or None)
    except (ssl.SSLError, UnicodeError) as cause:
        raise ValueError("the auth method's CA is not a valid PEM certificate") from cause
