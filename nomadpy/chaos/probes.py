"""Turn an application's routes and ports, and the user's own requests, into probes."""

import asyncio
import functools
import itertools
import re
import ssl
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.chaos.experiment.probe import (
    TLS_FAILED,
    Target,
    checked_url,
    send_probe,
    session,
    shown_url,
)
from nomadpy.chaos.services import Service, Services
from nomadpy.importers.jobs.stack import JOB_FILE_KEY
from nomadpy.pki.pem import plain_path, verifying_context
from nomadpy.stacks.addresses import job_urls
from nomadpy.stacks.jobs import stack_name
from nomadpy.stacks.reporting.url_checks import find_entrances, is_local, is_loopback

MAX_REQUEST = 100_000
_REQUEST = re.compile(r"(GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) +(\S+)(?: +(.*))?", re.DOTALL)
_PATH = re.compile(r"([\w-]*)(/\S*)", re.ASCII)
_URL = re.compile(r"https?://\S*", re.IGNORECASE)
_CONNECT_S = 3.0


class Request(NamedTuple):
    """A request as the user wrote it. `location` is a URL, or a path of `service`, which may be ""."""

    method: str
    location: str
    body: str = ""
    service: str = ""

    @property
    def is_path(self) -> bool:
        """Whether the application must supply the host."""
        return self.location.startswith("/")


def parse_request(text: str) -> Request:
    """Parse `TARGET` or `METHOD TARGET [BODY]`, where TARGET is a URL or `[SERVICE]/PATH`. Raises ValueError."""
    if len(text) > MAX_REQUEST:
        raise ValueError(f"a request is limited to {MAX_REQUEST} characters")
    text = text.removeprefix("\ufeff").strip()
    match = _REQUEST.fullmatch(text)
    method, target, body = match.groups("") if match else ("GET", text, "")
    if path := _PATH.fullmatch(target):
        return Request(method, path[2], body, path[1])
    return Request(method, checked_url(target), body)


def is_request(text: str) -> bool:
    """Whether -write, -verify or -invariant is a URL or `METHOD TARGET [BODY]`, and not a shell command."""
    text = text.removeprefix("\ufeff").strip()
    if match := _REQUEST.fullmatch(text):
        return bool(_PATH.fullmatch(match[2]) or _URL.fullmatch(match[2]))
    return bool(_URL.fullmatch(text))


def trusted_cas(settings: Settings) -> ssl.SSLContext:
    """Return a context that trusts the system's CAs and the cluster's. It has no client certificate. Raises CliError."""
    context = verifying_context()
    try:
        if settings.ca_cert or settings.ca_path:
            ca_file = plain_path(settings.ca_cert) if settings.ca_cert else None
            context.load_verify_locations(ca_file, settings.ca_path or None)
        elif settings.ca_pem:
            context.load_verify_locations(cadata=settings.ca_pem.encode("ascii", "ignore").decode())
    except OSError as error:
        source = settings.ca_cert or settings.ca_path or f"context {settings.context}"
        raise CliError(f"Cannot load the CA from {source}: {error}. It must be PEM.") from error
    return context


class _Rotation:
    """Spreads connections over addresses, as DNS would."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses

    def address(self, turns: itertools.count[int]) -> str:
        """Return a probe's next address."""
        addresses = self.addresses
        return addresses[next(turns) % len(addresses)]


class _Site(NamedTuple):
    url: str
    service: str
    rotation: _Rotation | None = None
    is_trusted: bool = True


class Probes:
    """Builds probes from a `template` with the timeout, statuses and CAs. Methods raise CliError.

    A route is requested at the cluster's own addresses, because its name may have no DNS record or point elsewhere.
    notes: what the user should know about the choices.
    """

    def __init__(self, services: Services, template: Target) -> None:
        self._services, self._template = services, template
        self._moving: list[tuple[Service, _Rotation]] = []
        self.notes: list[str] = []
        self._published: dict[int, str] = {}
        self._sites = [site for s in services.by_name.values() for site in self._sites_of(s)]

    def automatic(self) -> list[Target]:
        """Return a probe for each URL that works now. A server error is kept, so that it stops the test."""
        targets = [self._target(site, Request("GET", site.url)) for site in self._sites]
        usable = []
        for target, failure in zip(targets, asyncio.run(_failures(targets)), strict=True):
            if not failure or failure.startswith("status 5"):
                usable.append(target)
            else:
                self.notes.append(f"{target.name} is not probed: {failure}.")
        return usable

    @property
    def has_urls(self) -> bool:
        """Whether the application serves HTTP."""
        return bool(self._sites)

    def target(self, request: Request) -> Target:
        """Return the probe for one of the user's requests."""
        if self._services.sandbox and not request.is_path:
            request = request._replace(location=self._in_preview(request.location))
        parts = urlsplit(request.location)
        if request.is_path:
            name = self._services.find(request.service).name if request.service else ""
            sites = [site for site in self._sites if name in ("", site.service)]
        else:
            host = parts.netloc.rpartition("@")[2].lower()
            sites = [site for site in self._sites if urlsplit(site.url).netloc == host]
        # As in the ingress, the longest matching prefix decides.
        prefixes = [urlsplit(site.url).path.rstrip("/") for site in sites]
        longest = max((p for p in prefixes if parts.path.startswith(p)), key=len, default=None)
        sites = [site for site, prefix in zip(sites, prefixes, strict=True) if prefix == longest]
        if not request.is_path and (sites or not self._services.sandbox):
            return self._target(sites[0] if sites else _Site("", ""), request)
        if not sites:
            raise UsageError(
                f'No route or published HTTP port serves "{parts.path[:80]}". Use a full URL.'
            )
        if len(names := sorted({site.service for site in sites})) > 1:
            raise UsageError(
                f'"{parts.path[:80]}" could belong to {" or ".join(names)}. Write it as {names[0]}{parts.path[:80]}'
            )
        origin = urlsplit(sites[0].url)._replace(path="").geturl()
        return self._target(sites[0], request._replace(location=origin + request.location))

    def working(self, requests: Sequence[Request]) -> list[Target]:
        """Return a probe for each of these optional requests that succeeds now."""
        targets = []
        for request in requests:
            try:
                targets.append(self.target(request))
            except UsageError:
                self.notes.append(f"{request.location} is not probed: it has no route.")
        failures = list(zip(targets, asyncio.run(_failures(targets)), strict=True))
        self.notes += [f"{t.name} is not probed: {failure}." for t, failure in failures if failure]
        return [target for target, failure in failures if not failure]

    def variables(self) -> dict[str, str]:
        """Return the environment variables that give the user's commands the application's addresses."""
        sandbox = self._services.sandbox
        variables = {"CHAOS_STACK": self._services.stack}
        if sandbox:
            variables["COMPOSE_PROJECT_NAME"] = self._services.stack
        originals = {moved: port for port, moved in sandbox.ports.items()} if sandbox else {}
        for port, host in self._published.items():
            variables.setdefault("CHAOS_HOST", host)
            variables[f"CHAOS_PORT_{originals.get(port, port)}"] = str(port)
        for site in self._sites:
            origin = urlsplit(site.url)._replace(path="").geturl()
            suffix = re.sub(r"[^A-Z0-9]", "_", site.service.upper())
            variables.setdefault("CHAOS_URL", origin)
            variables.setdefault(f"CHAOS_URL_{suffix}", origin)
            if site.rotation:
                variables.setdefault("CHAOS_HOST", site.rotation.addresses[0])
        return variables

    def _in_preview(self, url: str) -> str:
        """Return the preview's counterpart of one of the project's URLs."""
        assert self._services.sandbox is not None
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
        moved_port = self._services.sandbox.ports.get(port, -1)
        moved_host = f"{self._services.stack}.{parts.hostname}" if port in (80, 443) else ""
        for site in (urlsplit(site.url) for site in self._sites):
            if site.hostname == moved_host or site.port == moved_port:
                user, at, _ = parts.netloc.rpartition("@")
                return parts._replace(netloc=user + at + site.netloc).geturl()
        raise UsageError(
            f"{shown_url(url)} is not one of the project's routes or published ports, and -preview "
            "sends requests only to the copy. Write the probe as /PATH or SERVICE/PATH."
        )

    def refresh(self, client: Client) -> None:
        """Follow the ports of allocations that were replaced."""
        for service, rotation in self._moving:
            urls = job_urls(client, service.document, service.job.namespace)
            urls = [url for url in urls if url.startswith("http")]
            is_current = {urlsplit(url).netloc for url in urls}.issuperset(rotation.addresses)
            if is_current and len(rotation.addresses) >= service.replicas:
                continue
            if addresses := _serving(urls, rotation):
                rotation.addresses = addresses

    def _target(self, site: _Site, request: Request) -> Target:
        if self._services.sandbox and not site.rotation:
            # A redirect may name the project's own port, where production listens.
            site = site._replace(rotation=_Rotation([urlsplit(site.url).netloc]))
        return replace(
            self._template,
            url=request.location,
            method=request.method,
            body=request.body,
            service=site.service,
            tls=self._template.tls if site.is_trusted else False,
            locate=functools.partial(site.rotation.address, itertools.count())
            if site.rotation
            else None,
        )

    def _sites_of(self, service: Service) -> list[_Site]:
        client, urls = self._services.client, []
        for listed in job_urls(client, service.document, service.job.namespace):
            url = listed.partition(" ")[0]
            host = urlsplit(url).hostname or ""
            if (port := urlsplit(url).port) and (is_local(client) or not is_loopback(host)):
                self._published[port] = host
            if (
                url.startswith("http")
                and "*" not in host
                and (is_local(client) or not is_loopback(host))
            ):
                urls.append(url if urlsplit(url).path else f"{url}/")
            elif not is_loopback(host) and _has_front(service):
                self.notes.append(f"{url} is not probed. To check it, add -probe-command.")
        if _has_front(service) or not all(urlsplit(url).port for url in urls):
            return [
                _Site(url, service.name) if urlsplit(url).port else self._route(url, service)
                for url in urls
            ]
        if _has_only_private_ports(service):
            return []
        # Allocation ports change with each replacement, so they share one probe.
        rotation = _Rotation([])
        if not (addresses := _serving(urls, rotation)):
            return []
        rotation.addresses = addresses
        self._moving.append((service, rotation))
        return [_Site(next(url for url in urls if addresses[0] in url), service.name, rotation)]

    def _route(self, url: str, service: Service) -> _Site:
        candidates = [_Site(url, service.name, _Rotation([address])) for address in self._ingress]
        targets = [
            replace(self._target(site, Request("GET", url)), timeout_s=_CONNECT_S)
            for site in candidates
        ]
        failures = dict(zip(self._ingress, asyncio.run(_failures(targets)), strict=True))
        is_trusted = TLS_FAILED not in failures.values() or "" in failures.values()
        if not is_trusted:
            self.notes.append(
                f"This machine does not trust the certificate of {url}, so it is not verified."
            )
        working = [address for address, failure in failures.items() if not failure] or [
            address
            for address, failure in failures.items()
            if failure.startswith(("status", TLS_FAILED))
        ]
        return _Site(url, service.name, _Rotation(working or self._ingress[:1]), is_trusted)

    @functools.cached_property
    def _ingress(self) -> list[str]:
        addresses = find_entrances(self._services.client).preferred
        if not addresses:
            raise CliError("Cannot find the ingress's address. Use a token that can read nodes.")
        addresses = [address for address in addresses if not is_loopback(address)] or addresses
        return [f"[{address}]" if ":" in address else address for address in addresses]


def _has_front(service: Service) -> bool:
    """Whether a route or a proxy port gives the service a fixed address."""
    return any(
        entry.ingress or (entry.proxy and (entry.proxy.port or entry.proxy.host_names))
        for group in service.job.task_groups or ()
        for listed in (group.services, *(task.services for task in group.tasks or ()))
        for entry in listed or ()
    )


def _has_only_private_ports(service: Service) -> bool:
    """A Compose service's dynamic ports are only for the proxy."""
    job = service.job
    networks = (network for group in job.task_groups or () for network in group.networks or ())
    is_imported = bool(stack_name(job)) and JOB_FILE_KEY not in (job.meta or {})
    return is_imported and not any(network.reserved_ports for network in networks)


def _serving(urls: Sequence[str], rotation: _Rotation) -> list[str]:
    """Return the addresses that are already in the rotation, or that respond to HTTP now."""
    new = [url for url in urls if urlsplit(url).netloc not in rotation.addresses]
    targets = [Target(url=url, timeout_s=_CONNECT_S, tls=False) for url in new]
    failures = dict(zip(new, asyncio.run(_failures(targets)), strict=True))
    good = [url for url in urls if not failures.get(url)]
    return [
        urlsplit(url).netloc for url in good or [u for u in new if failures[u].startswith("status")]
    ]


async def _failures(targets: Sequence[Target]) -> list[str]:
    async with session() as client:
        return list(await asyncio.gather(*(send_probe(client, target) for target in targets)))
