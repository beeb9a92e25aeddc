"""The servers' HTTP client for identity providers, metrics sources and the health webhook, with time and size limits
and the configured CAs.

A GET follows a few same-scheme redirects; a request that carries a secret follows none.
Identity provider and webhook requests use HTTPS_PROXY or HTTP_PROXY, unless the host is in NO_PROXY or is a
loopback address.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ipaddress
import ssl
import urllib.request
from urllib.parse import urljoin, urlsplit

import aiohttp

from nomadpy.config.urls import is_web_url
from nomadpy.pki.pem import plain_pem, verifying_context
from nomadpy.runtime.errors import ProviderError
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
            # Loading the system's hundred or so CAs takes a while.
            context = await asyncio.to_thread(_tls_context, ca_pem) if _is_tls(url) else None
            timeout = aiohttp.ClientTimeout(total=ANSWER_S)
            async with aiohttp.ClientSession(timeout=timeout) as session:
                redirects = 0 if form or json or headers else MAX_REDIRECTS
                if json is not None:
                    headers = {**(headers or {}), "Content-Type": "application/json"}
                return await _send_request(
                    session, url, context, json or form, headers, redirects, peer
                )
    except TimeoutError as cause:
        raise ProviderError(f"{host} did not respond within {ANSWER_S:g} seconds") from cause
    except aiohttp.ClientHttpProxyError as cause:
        # Omit the cause's text, because the proxy URL in it may contain a password.
        raise ProviderError(
            f"cannot reach {host}: the proxy in HTTPS_PROXY returned status {cause.status}"
        ) from None
    except (aiohttp.ClientError, OSError, ValueError) as cause:
        raise ProviderError(f"cannot reach {host}: {cause}") from cause


async def _send_request(
    session: aiohttp.ClientSession,
    url: str,
    context: ssl.SSLContext | None,
    data: dict[str, str] | bytes | None,
    headers: dict[str, str] | None,
    redirects: int,
    peer: str,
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
            proxy=proxy_for(url) if peer == IDENTITY_PROVIDER or isinstance(data, bytes) else None,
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


def proxy_for(url: str) -> str | None:
    """Return the proxy that the environment names for a URL, or None. Raises ValueError for one that cannot be used."""
    parts, proxies = urlsplit(url), urllib.request.getproxies_environment()
    proxy = proxies.get(parts.scheme)
    if not proxy or _is_direct(parts.hostname or "", proxies.get("no", "")):
        return None
    if urllib.request.proxy_bypass(host_of(url)):
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    if not is_web_url(proxy):
        raise ValueError(f"{parts.scheme.upper()}_PROXY must be an http:// or https:// URL")
    return proxy


def _is_direct(host: str, no_proxy: str) -> bool:
    """Apply the rules that Go has and urllib lacks: loopback hosts, `*.domain` and CIDR ranges."""
    entries = [entry.strip().lower() for entry in no_proxy.split(",")]
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        domains = tuple(entry[1:] for entry in entries if entry.startswith("*"))
        return host == "localhost" or host.endswith(domains)
    for entry in entries:
        with contextlib.suppress(ValueError):
            if address in ipaddress.ip_network(entry, strict=False):
                return True
    return address.is_loopback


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
