"""Request a stack's pages for the leader that judges its release: through this node's ingress and ports, or from an instance."""

import asyncio
import contextlib
import errno
from collections.abc import Callable
from http import HTTPStatus
from urllib.parse import urlsplit

import aiohttp

from nomadpy.agent.ingress.configuration import PROBE_SOURCE, Site
from nomadpy.models.network.request_paths import path_group
from nomadpy.models.stacks.calls import (
    NO_RESPONSE,
    PORT_CLOSED,
    REDIRECT_LOOP,
    InstanceProbe,
    PageStatuses,
    PageTarget,
    UrlProbe,
    UrlStatuses,
)

REQUESTS = 3
"""Several, so that an occasional error does not decide."""
_ROUTE_TIMEOUT_S = 2.0
_PORT_TIMEOUT_S = 1.0
"""Shorter, because a port that does not speak HTTP delays each release by this much."""
_UPDATE_POLLS = 100
_MAX_REDIRECTS = 3
_REDIRECTS_TIMEOUT_S = 0.5
"""For all redirects of one request. It is short, because a slow target must not make the page itself time out."""
_NO_HEAD = (*range(400, 500), 501)
"""Some frameworks, such as Gin, respond with 404 to HEAD on a route that has only GET."""
_MAX_GET_ONLY = 1000
_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing is bound


async def probe_urls(
    served: Callable[[], Site], request: UrlProbe, get_only: set[str]
) -> UrlStatuses:
    """Requests never leave the node by name: they follow no redirect to another host, and carry no credentials.

    get_only: the pages that have rejected HEAD, which this updates. HAProxy counts each 501 as a server error, so repeating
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


async def probe_pages(request: InstanceProbe) -> PageStatuses:
    """Request pages directly from an instance, without credentials."""
    probes = (_page_status(target, request.timeout_s) for target in request.targets)
    return PageStatuses(statuses=await asyncio.gather(*probes))


async def _page_status(target: PageTarget, timeout_s: float) -> int:
    """Return the first status that is not an error. Otherwise return the highest, because a wrong host name causes a 4xx."""
    page = target.page
    url = _url("https" if page.uses_tls else "http", target.address, target.port, page.path)
    get_only: set[str] = set()
    statuses: list[int] = []
    try:
        async with _session() as session, asyncio.timeout(timeout_s):
            for host in page.hosts:
                headers = {"Host": host}
                if page.url:
                    scheme = urlsplit(page.url).scheme
                    headers |= {"X-Forwarded-Host": host, "X-Forwarded-Proto": scheme}
                for _ in range(REQUESTS):
                    status = await _request(
                        session,
                        url,
                        headers,
                        get_only,
                        page.url,
                        follows_redirects=target.has_whole_host,
                    )
                    if status < HTTPStatus.BAD_REQUEST:
                        return status
                    statuses.append(status)
                    if status < HTTPStatus.INTERNAL_SERVER_ERROR:
                        break
    except (aiohttp.ClientError, OSError, ValueError) as error:
        if getattr(error, "errno", None) == errno.ECONNREFUSED:
            return PORT_CLOSED
    return max(statuses, default=NO_RESPONSE)


def _url(scheme: str, address: str, port: int, path: str) -> str:
    host = f"[{address}]" if ":" in address else address
    return f"{scheme}://{host}:{port}{path}"


def _session(source: tuple[str, int] | None = None) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True, local_addr=source),
        cookie_jar=aiohttp.DummyCookieJar(),
        headers={"User-Agent": "nomadpy-release-check"},
    )


async def _request(
    session: aiohttp.ClientSession,
    url: str,
    headers: dict[str, str],
    get_only: set[str],
    public_url: str,
    *,
    follows_redirects: bool,
) -> int:
    """Send HEAD, and then GET if the server may not support that. Adds such a page to `get_only`. public_url can be ""."""
    host = headers["Host"]
    key = f"{host} {url}"

    async def fetch(method: str, target: str) -> tuple[int, str]:
        async with session.request(
            method,
            target,
            headers=headers,
            allow_redirects=False,
            ssl=False,
            server_hostname=host.partition(":")[0] if url.startswith("https:") else None,
        ) as response:
            return response.status, _redirect_path(response, public_url)

    async def send(method: str) -> int:
        status, path = await fetch(method, url)
        own_path = urlsplit(public_url).path
        with contextlib.suppress(aiohttp.ClientError, OSError, ValueError):
            async with asyncio.timeout(_REDIRECTS_TIMEOUT_S):
                for _ in range(_MAX_REDIRECTS if follows_redirects else 0):
                    # A link with an ID or a token can be private or work only once.
                    if not path or path == own_path or path_group(path) != path:
                        break
                    path = (await fetch(method, urlsplit(url)._replace(path=path).geturl()))[1]
        return REDIRECT_LOOP if path and path == own_path else status

    if key in get_only:
        return await send("GET")
    try:
        status = await send("HEAD")
    except aiohttp.ClientResponseError:  # Some servers send a body in response to HEAD.
        return await send("GET")
    if status not in _NO_HEAD:
        return status
    get_status = await send("GET")
    if get_status != status:
        get_only.add(key)
    return get_status


def _redirect_path(response: aiohttp.ClientResponse, public_url: str) -> str:
    """Return the path that a response redirects to on the same site, or "". A new cookie or a query can end a loop."""
    if not (public_url and 300 <= response.status < 400) or "Set-Cookie" in response.headers:
        return ""
    public = urlsplit(public_url)
    path = response.headers.get("Location", "").removeprefix(f"{public.scheme}://{public.netloc}")
    is_plain_path = (
        path.startswith("/") and not path.startswith("//") and not {"?", "#"} & set(path)
    )
    return path if is_plain_path else ""


async def _statuses(site: Site, url: str, first_response_s: float, get_only: set[str]) -> list[int]:
    parts = urlsplit(url)
    places = site.https if parts.scheme == "https" else site.http
    if parts.port:
        places = [("127.0.0.1", parts.port)]
    if not places:
        return []
    address, port = places[0]
    address = _LOOPBACK.get(address, address)
    target = _url(parts.scheme, address, port, parts.path)
    session = _session((PROBE_SOURCE, 0) if ":" not in address and not parts.port else None)
    timeout_s = _PORT_TIMEOUT_S if parts.port else _ROUTE_TIMEOUT_S
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    statuses: list[int] = []
    try:
        async with session, asyncio.timeout(max(timeout_s, first_response_s)) as timeout:
            for _ in range(REQUESTS):
                statuses.append(
                    await _request(
                        session,
                        target,
                        {"Host": parts.netloc},
                        get_only,
                        url,
                        follows_redirects=True,
                    )
                )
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
