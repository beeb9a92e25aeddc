"""Request a stack's URLs through this node's own ingress and published ports, for the leader that judges its release."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from urllib.parse import urlsplit

import aiohttp

from nomadpy.agent.ingress.configuration import PROBE_SOURCE, Site
from nomadpy.models.stacks.calls import NO_RESPONSE, UrlProbe, UrlStatuses

REQUESTS = 3
"""Several, so that an occasional error does not decide."""
_ROUTE_TIMEOUT_S = 2.0
_PORT_TIMEOUT_S = 1.0
"""Shorter, because a port that does not speak HTTP delays each release by this much."""
_UPDATE_POLLS = 100
_NO_HEAD = (405, 501)
_MAX_GET_ONLY = 1000
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound


async def probe_urls(
    served: Callable[[], Site], request: UrlProbe, get_only: set[str]
) -> UrlStatuses:
    """Requests never leave the node by name: they follow no redirect, and carry no credentials.

    get_only: the URLs that have rejected HEAD, which this updates. HAProxy counts each 501 as a server error, so repeating
    the attempt would raise an alert.
    """
    if len(get_only) > _MAX_GET_ONLY:
        get_only.clear()
    for _ in range(_UPDATE_POLLS):
        site = served()
        routed = {instance.alloc_id for route in site.routes for instance in route.instances}
        if routed.isdisjoint(request.retired):
            break
        await asyncio.sleep(0.02)
    urls = request.urls
    statuses = await asyncio.gather(
        *(_statuses(site, url, request.first_response_s, get_only) for url in urls)
    )
    return UrlStatuses(statuses=dict(zip(urls, statuses, strict=True)))


async def _statuses(site: Site, url: str, first_response_s: float, get_only: set[str]) -> list[int]:
    parts = urlsplit(url)
    places = site.https if parts.scheme == "https" else site.http
    if parts.port:
        places = [("127.0.0.1", parts.port)]
    if not places:
        return []
    address, port = places[0]
    address = _LOOPBACK.get(address, address)
    target = f"{parts.scheme}://{f'[{address}]' if ':' in address else address}:{port}{parts.path}"
    source = (PROBE_SOURCE, 0) if ":" not in address and not parts.port else None
    connector = aiohttp.TCPConnector(force_close=True, local_addr=source)
    session = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())

    async def send(method: str) -> int:
        async with session.request(
            method,
            target,
            headers={"Host": parts.netloc, "User-Agent": "nomadpy-release-check"},
            allow_redirects=False,
            ssl=False,
            server_hostname=parts.hostname if parts.scheme == "https" else None,
        ) as response:
            return response.status

    async def probe() -> int:
        if url in get_only:
            return await send("GET")
        try:
            status = await send("HEAD")
        except aiohttp.ClientResponseError:  # Some servers send a body in response to HEAD.
            return await send("GET")
        if status not in _NO_HEAD:
            return status
        get_only.add(url)
        return await send("GET")

    timeout_s = _PORT_TIMEOUT_S if parts.port else _ROUTE_TIMEOUT_S
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    statuses: list[int] = []
    try:
        async with session, asyncio.timeout(max(timeout_s, first_response_s)) as timeout:
            for _ in range(REQUESTS):
                statuses.append(await probe())
                timeout.reschedule(deadline_s)
    except (aiohttp.ClientError, OSError, ValueError) as error:
        if not statuses and _is_the_services_failure(error):
            return [NO_RESPONSE]
    return statuses


def _is_the_services_failure(error: Exception) -> bool:
    """A refused connection or a failed TLS handshake comes from this node, and is no evidence about the release."""
    if isinstance(error, aiohttp.ClientConnectorError):
        return error.errno == errno.ECONNRESET
    return not isinstance(error, ValueError)
