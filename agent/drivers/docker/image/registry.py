"""Resolve tags and download blobs at a registry, with the Docker daemon's mirrors, proxy and certificates.

The daemon's own lookup downloads the manifest, which registries count as a pull, and does not return the image's date or
volumes. This client finds the digest with a HEAD request.
"""

import asyncio
import base64
import hashlib
import ipaddress
import json
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import IO, Any, NamedTuple
from urllib.parse import urlsplit

import aiohttp
import msgspec

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import parse_timestamp
from nomadpy.agent.drivers.docker.image.daemon_proxy import HIDDEN_LOGIN, daemon_proxies
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.images import DIGEST, MAX_CONFIG_BYTES
from nomadpy.models.registries import (
    DOCKER_HUB,
    HUB_HOST,
    MANIFEST_TYPES,
    ImageName,
    is_loopback,
    token_url,
)
from nomadpy.runtime.network.http_proxy import ProxyRule
from nomadpy.runtime.units import SECOND

CERTIFICATES = Path("/etc/docker/certs.d")
_TIMEOUT = aiohttp.ClientTimeout(total=10, connect=4)
_DOWNLOAD_TIMEOUT = aiohttp.ClientTimeout(total=3600, connect=10, sock_read=60)
_MAX_NESTING = 4
_PROXY_LOGIN_REQUIRED = 407
_REASONS = {
    401: "the registry requires a valid login (401 Unauthorized)",
    403: "the registry denied access (403 Forbidden)",
    404: "the registry has no such image (404 Not Found)",
    429: "the registry is rate limiting requests (429 Too Many Requests)",
}


class RegistryError(DriverError):
    """A lookup failed. It is `recoverable` unless the registry itself rejected it."""

    code = "registry"


class _Platform(msgspec.Struct):
    os: str = ""
    architecture: str = ""


class _Descriptor(msgspec.Struct):
    digest: str
    platform: _Platform | None = None


class _Manifest(msgspec.Struct):
    """An image's manifest, or a multi-platform index."""

    config: _Descriptor | None = None
    manifests: list[_Descriptor] = []


class _Config(msgspec.Struct):
    created: str | None = None
    config: dict[str, Any] | None = None


class _Token(msgspec.Struct):
    token: str = ""
    access_token: str = ""


class _Endpoint(NamedTuple):
    url: str
    is_insecure: bool = False
    is_mirror: bool = False


class Lookup(NamedTuple):
    """header: the daemon's X-Registry-Auth value. architecture: whose details to read, or "" for none. known: see `TagQuery`."""

    tag: str
    name: ImageName
    header: str = ""
    architecture: str = ""
    known: str = ""


async def resolve_tag(lookup: Lookup, daemon: Mapping[str, Any]) -> ImagePin:
    """Return what a tag names now. daemon: the output of `docker info`. Raises RegistryError."""
    return await _at_registry(lookup, daemon, _Repository.resolve)


async def download_blob(
    lookup: Lookup, daemon: Mapping[str, Any], digest: str, file: IO[bytes], limit_bytes: int
) -> None:
    """Write a blob of the lookup's repository to a file, and verify it. Raises RegistryError."""
    await _at_registry(lookup, daemon, lambda source: source.download(digest, file, limit_bytes))


async def _at_registry[T](
    lookup: Lookup, daemon: Mapping[str, Any], action: Callable[[_Repository], Awaitable[T]]
) -> T:
    problem, proxies = "", await asyncio.to_thread(daemon_proxies, daemon)
    # Requoting would invalidate the signature in a blob's URL.
    async with aiohttp.ClientSession(requote_redirect_url=False) as session:
        for endpoint in _endpoints(lookup.name.registry, daemon):
            target = lookup.name.registry + proxies.route(endpoint.url)
            try:
                tls = await asyncio.to_thread(_tls_context, endpoint)
                return await action(_Repository(session, endpoint, lookup, tls, proxies))
            except RegistryError:
                if not endpoint.is_mirror:
                    raise
            except aiohttp.ClientProxyConnectionError as error:
                problem = f"cannot connect to {target}: {_cause(error)}"
            except aiohttp.ClientConnectorError as error:
                problem = f"cannot connect to {error.host}:{error.port}: {_cause(error)}"
            except aiohttp.ClientHttpProxyError as error:
                problem = _proxy_problem(error.status, target, proxies)
            except TimeoutError:
                problem = f"{target} did not respond in time"
            except (aiohttp.ClientError, OSError, ValueError, RecursionError) as error:
                # The error's text can quote the response of a server that is not a registry.
                problem = f"the request to {target} failed ({type(error).__name__})"
    raise RegistryError(problem, recoverable=True)


def _proxy_problem(status: int, target: str, proxies: ProxyRule) -> str:
    problem = f"cannot connect to {target}: the proxy returned status {status}"
    if status == _PROXY_LOGIN_REQUIRED and HIDDEN_LOGIN in proxies.http + proxies.https:
        problem += ". Docker hides its login, so set the same HTTPS_PROXY for the agent"
    return problem


def with_details(pin: ImagePin, created: str, config: Mapping[str, Any]) -> ImagePin:
    """Add an image's date and VOLUME paths to its pin, as far as they are valid and fit."""
    try:
        created_s = parse_timestamp(created) // SECOND
    except ValueError, OverflowError:
        created_s = 0
    pin = msgspec.structs.replace(pin, created=created_s if 0 < created_s < 1 << 36 else 0)
    volumes = config.get("Volumes") or {}
    return pin.with_volumes(volumes) if isinstance(volumes, dict) else pin


class _Repository:
    """One lookup's requests to one endpoint."""

    def __init__(
        self,
        session: aiohttp.ClientSession,
        endpoint: _Endpoint,
        lookup: Lookup,
        tls: ssl.SSLContext | bool,
        proxies: ProxyRule,
    ) -> None:
        self._session, self._endpoint, self._lookup = session, endpoint, lookup
        self._tls, self._proxies = tls, proxies
        self._base, self._authorization = f"{endpoint.url}/v2/{lookup.name.repository}/", ""

    async def resolve(self) -> ImagePin:
        lookup, path = self._lookup, f"manifests/{self._lookup.name.version}"
        response, _ = await self._authorized("HEAD", path)
        digest = response.headers.get("Docker-Content-Digest", "")
        if not DIGEST.fullmatch(digest):
            # Some registries omit the header, or do not serve HEAD.
            _, body = await self._authorized("GET", path)
            manifest = msgspec.json.decode(body, type=_Manifest)
            if not (manifest.config or manifest.manifests):
                raise ValueError("not a manifest")
            digest = _digest(body)
        if DIGEST.fullmatch(lookup.name.version):
            digest = lookup.name.version
        pin = ImagePin(tag=lookup.tag, digest=digest)
        if digest == lookup.known or not lookup.architecture:
            return pin
        try:
            config = await self._config(digest)
        except RegistryError, aiohttp.ClientError, OSError, ValueError, RecursionError:
            # A rate limit spares HEAD requests, and the digest is enough for a pin.
            return pin
        return with_details(pin, config.created or "", config.config or {})

    async def download(self, digest: str, file: IO[bytes], limit_bytes: int) -> None:
        # This obtains the token. A blob's URL may redirect to storage that allows only GET.
        await self._authorized("HEAD", f"manifests/{self._lookup.name.version}")
        url, received = f"{self._base}blobs/{digest}", hashlib.sha256()
        file.seek(0)
        async with self._open("GET", url, self._authorization, _DOWNLOAD_TIMEOUT) as response:
            _check(response)
            async for chunk in response.content.iter_any():
                if file.tell() + len(chunk) > limit_bytes:
                    raise RegistryError(f"a layer exceeds the remaining {limit_bytes >> 20} MiB")
                received.update(chunk)
                await asyncio.to_thread(file.write, chunk)
        if f"sha256:{received.hexdigest()}" != digest:
            raise RegistryError(f"the registry's blob does not match its digest {digest}")

    async def _config(self, digest: str) -> _Config:
        own = _Platform("linux", self._lookup.architecture)
        for _ in range(_MAX_NESTING):
            manifest = msgspec.json.decode(await self._content("manifests", digest), type=_Manifest)
            if manifest.config:
                body = await self._content("blobs", manifest.config.digest)
                return msgspec.json.decode(body, type=_Config)
            digest = max(manifest.manifests, key=lambda entry: entry.platform == own).digest
        raise ValueError("the indexes are nested too deeply")

    async def _content(self, kind: str, digest: str) -> bytes:
        if not DIGEST.fullmatch(digest):
            raise ValueError("unsupported digest")
        _, body = await self._authorized("GET", f"{kind}/{digest}")
        if _digest(body) != digest:
            raise ValueError("the content does not match its digest")
        return body

    async def _authorized(self, method: str, path: str) -> tuple[aiohttp.ClientResponse, bytes]:
        response, body = await self._request(method, self._base + path, self._authorization)
        if response.status == 401 and not self._authorization:
            self._authorization = await self._log_in(response)
            if self._authorization:
                # A registry can be an alias that redirects to another, whose token this is.
                self._base = str(response.url).removesuffix(path)
                response, body = await self._request(method, str(response.url), self._authorization)
        if method != "HEAD" or response.status not in (404, 405):
            _check(response)
        return response, body

    async def _log_in(self, rejection: aiohttp.ClientResponse) -> str:
        # Only the registry itself may say where its login is sent.
        requested = (rejection.history or [rejection])[0].url
        is_own = not self._endpoint.is_mirror and rejection.url.origin() == requested.origin()
        login = _basic_login(self._lookup.header) if is_own else ""
        challenges = rejection.headers.getall("WWW-Authenticate", ())
        if (url := token_url(challenges, self._lookup.name.repository)) is None:
            return login
        if not (url.startswith("https://") or self._endpoint.is_insecure):
            raise RegistryError("the registry's token service does not use HTTPS")
        response, body = await self._request("GET", url, login)
        _check(response)
        granted = msgspec.json.decode(body, type=_Token)
        return f"Bearer {granted.token or granted.access_token}"

    def _open(
        self, method: str, url: str, authorization: str, timeout: aiohttp.ClientTimeout = _TIMEOUT
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """aiohttp drops the Authorization header when a redirect leaves the origin."""
        headers = {"Accept": f"{MANIFEST_TYPES}, */*", "User-Agent": "nomadpy"}
        if authorization:
            headers["Authorization"] = authorization
        proxy = self._proxies.proxy_for(url)
        return self._session.request(
            method, url, headers=headers, ssl=self._tls, proxy=proxy, timeout=timeout
        )

    async def _request(
        self, method: str, url: str, authorization: str
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        async with self._open(method, url, authorization) as response:
            if response.status == _PROXY_LOGIN_REQUIRED:
                # Without TLS, the proxy's rejection arrives as an ordinary response.
                raise aiohttp.ClientHttpProxyError(
                    response.request_info, (), status=response.status
                )
            body = bytearray()
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > MAX_CONFIG_BYTES:
                    raise ValueError("the response is too large")
            return response, bytes(body)


def _check(response: aiohttp.ClientResponse) -> None:
    if (status := response.status) != 200:
        reason = _REASONS.get(status, f"the registry returned status {status}")
        # The daemon supports kinds of login that this client does not, such as identity tokens.
        raise RegistryError(reason, recoverable=status not in (404, 429))


def _cause(error: aiohttp.ClientConnectorError) -> str:
    if isinstance(error, aiohttp.ClientSSLError):
        return "the TLS handshake failed"
    if isinstance(error.os_error, ConnectionRefusedError):
        return "connection refused"
    return str(error.strerror).lower()


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _basic_login(header: str) -> str:
    """Credential helpers capitalize the keys."""
    fields = json.loads(base64.urlsafe_b64decode(header)) if header else {}
    login = {key.lower(): value for key, value in fields.items()}
    if not login.get("password"):
        return ""
    pair = f"{login.get('username', '')}:{login['password']}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"


def _endpoints(registry: str, daemon: Mapping[str, Any]) -> Iterator[_Endpoint]:
    """Yield the URLs in the order in which Docker tries them."""
    settings = daemon.get("RegistryConfig") or {}
    if registry == DOCKER_HUB:
        for mirror in settings.get("Mirrors") or ():
            is_insecure = _is_insecure(urlsplit(mirror).netloc, settings)
            yield _Endpoint(mirror.rstrip("/"), is_insecure, is_mirror=True)
        yield _Endpoint(f"https://{HUB_HOST}")
    elif _is_insecure(registry, settings):
        yield _Endpoint(f"https://{registry}", is_insecure=True)
        yield _Endpoint(f"http://{registry}", is_insecure=True)
    else:
        yield _Endpoint(f"https://{registry}")


def _is_insecure(host: str, settings: Mapping[str, Any]) -> bool:
    if entry := (settings.get("IndexConfigs") or {}).get(host):
        return not entry.get("Secure", True)
    try:
        address = ipaddress.ip_address(urlsplit(f"//{host}").hostname or "")
    except ValueError:
        return is_loopback(host)
    networks = settings.get("InsecureRegistryCIDRs") or ()
    return address.is_loopback or any(address in ipaddress.ip_network(cidr) for cidr in networks)


def _tls_context(endpoint: _Endpoint) -> ssl.SSLContext | bool:
    if endpoint.is_insecure:
        return False
    context, directory = ssl.create_default_context(), CERTIFICATES / urlsplit(endpoint.url).netloc
    # Docker accepts private CAs that Python 3.13's strict mode rejects.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    for ca_file in sorted(directory.glob("*.crt")):
        context.load_verify_locations(ca_file)
    for certificate in sorted(directory.glob("*.cert")):
        context.load_cert_chain(certificate, certificate.with_suffix(".key"), password="")
    return context
