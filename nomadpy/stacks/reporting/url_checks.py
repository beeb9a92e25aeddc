"""Check a stack's URLs as a visitor would: the route, the certificate and DNS.

Requests go only to the cluster's own addresses, because a name may still point to the site's previous host.
"""

import contextlib
import ipaddress
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.lookups import find, readable
from nomadpy.api_client.routes.nodes import list_nodes
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import views
from nomadpy.models.network.certificates import IngressCertificate
from nomadpy.models.network.ingress import (
    EXCLUDED_ATTRIBUTE,
    FLOATING_ATTRIBUTE,
    HAPROXY_ATTRIBUTE,
    PROBLEMS_ATTRIBUTE,
    IngressRoute,
)
from nomadpy.models.network.overlay import PUBLIC_ATTRIBUTE
from nomadpy.models.nodes.node import DEFAULT_POOL
from nomadpy.runtime.clock import SystemClock
from nomadpy.stacks.reporting.declared_ports import closed_ports
from nomadpy.stacks.reporting.probes import Probe, in_background, probe_port, probe_url, resolve

SETTLE_S = 2.0
"""How long nodes get to load a new route or certificate."""
ISSUANCE_S = 20.0
"""How long to wait for a certificate that is being issued, if DNS is correct."""
STARTUP_S = 30.0
"""How long an application that accepts connections may return server errors while it starts."""
_TIMEOUT_S = 45.0
_RETRY_S = 0.5
_MAX_URLS = 50
_MAX_NODES = 10
_EXAMPLE_NAME = re.compile(r"(^|\.)(example(\.(com|net|org))?|invalid)$")
"""Nobody can create public records for these (RFC 2606)."""
_CLOCK = SystemClock()


class UrlCheck(NamedTuple):
    """reachable: None if that is unknown. notes: causes and next steps, as sentences."""

    job: str
    url: str
    reachable: bool | None = None
    notes: Sequence[str] = ()
    is_server_error: bool = False
    lacks_only_dns: bool = False
    """Whether the cluster serves the URL, but its name does not resolve."""


class Entrances(NamedTuple):
    """preferred: the addresses at which to try the ingress, best first. known: every address that the cluster advertises.

    ipv6: the nodes' own IPv6 addresses. They are not tried, because this machine may have no IPv6.
    """

    preferred: list[str]
    known: set[str]
    ipv6: Sequence[str] = ()


def check_urls(client: Client, namespace: str, urls: Sequence[tuple[str, str]]) -> list[UrlCheck]:
    """Check the result of `addresses_of`, concurrently. An error becomes a note, because the stack is deployed."""
    has_routes = any(_is_route(url) for _, url in urls)
    try:
        entrances = find_entrances(client) if has_routes else Entrances([], set())
    except CliError as error:
        return [UrlCheck(job, url, None, [f"It was not checked: {error}"]) for job, url in urls]

    def check(job: str, url: str) -> UrlCheck:
        with contextlib.closing(Client(client.settings)) as own_client:
            if not _is_route(url):
                return _check_port(own_client, namespace, job, url)
            return check_route(own_client, namespace, job, url, entrances)

    selected = sorted(urls, key=lambda pair: not _is_route(pair[1]))[:_MAX_URLS]
    futures = {pair: in_background(partial(check, *pair)) for pair in selected}
    checks, deadline_s = {pair: UrlCheck(*pair) for pair in urls}, _CLOCK.monotonic() + _TIMEOUT_S
    for pair, future in futures.items():
        try:
            checks[pair] = future.result(max(0, deadline_s - _CLOCK.monotonic()))
        except (CliError, OSError, ValueError) as error:
            note = f"It was not checked: {str(error) or 'timed out'}"
            checks[pair] = UrlCheck(*pair, None, [note])
    return list(checks.values())


def check_until_started(
    client: Client, namespace: str, urls: Sequence[tuple[str, str]]
) -> list[UrlCheck]:
    """Like `check_urls`, but request the URLs that return a server error again for up to STARTUP_S."""
    checks = {(check.job, check.url): check for check in check_urls(client, namespace, urls)}
    for attempt, _ in enumerate(poll(STARTUP_S, SETTLE_S)):
        if not (failing := [key for key, check in checks.items() if check.is_server_error]):
            break
        if not attempt:
            names = ", ".join(url for _, url in failing)
            client.report(
                f"Waiting up to {STARTUP_S:g}s for {names} to stop returning server errors."
            )
        checks |= {
            (check.job, check.url): check for check in check_urls(client, namespace, failing)
        }
    return list(checks.values())


def server_errors(checks: Sequence[UrlCheck]) -> list[str]:
    """Return a line for each URL that fails through the application's own fault, unlike one with a DNS or trust problem."""
    return [
        f"{check.url} does not work. {check.notes[0]}" for check in checks if check.is_server_error
    ]


def check_route(
    client: Client, namespace: str, job: str, url: str, entrances: Entrances
) -> UrlCheck:
    """Check one URL that the ingress serves. Raises CliError."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    if "*" in host or not entrances.preferred:
        return UrlCheck(job, url)
    resolved = [] if _EXAMPLE_NAME.search(host) else resolve(host)
    own = [address for address in resolved or () if address in entrances.known]
    certificate = None
    if parts.scheme == "https":
        certificate = _certificate(client, namespace, host, ISSUANCE_S if own else 0)
    addresses = (own or entrances.preferred)[:3]

    def request() -> Probe:
        failures = []
        for address in addresses:
            if (probe := probe_url(parts, address)).connected:
                addresses[:] = [address]
                return probe
            failures.append(probe)
        return failures[0]

    probe = _settled(request) if certificate is None or certificate.expiry_time else request()
    is_blocked, problems = _route_problems(client, namespace, job, host)
    notes = [probe.error] if probe.error else []
    notes += problems if probe.error or is_blocked else []
    if parts.scheme == "https":
        notes += _certificate_notes(client, namespace, certificate, probe)
    notes += _dns_notes(host, resolved, entrances, addresses[0])
    if probe.error or is_blocked:
        return UrlCheck(job, url, False, notes, probe.is_server_error)
    if resolved == []:
        return UrlCheck(job, url, False, notes, lacks_only_dns=True)
    return UrlCheck(job, url, True if own else None, notes)


def _is_route(url: str) -> bool:
    return not re.search(r":\d+( |$)", url)


def _check_port(client: Client, namespace: str, job: str, url: str) -> UrlCheck:
    if url.startswith("udp:") or " " in url:
        return UrlCheck(job, url)
    parts = urlsplit(url)
    if is_loopback(parts.hostname or "") and not is_local(client):
        return UrlCheck(job, url)
    is_http = parts.scheme == "http"
    probe = _settled(partial(probe_port, parts.hostname or "", parts.port or 0, is_http=is_http))
    if not probe.is_silent:
        notes = [probe.error] if probe.error else []
        return UrlCheck(job, url, not probe.error, notes, probe.is_server_error)
    notes = ["It did not respond to an HTTP request."] if is_http else []
    if closed := closed_ports(client, namespace, job):
        notes.append(f"The container did not open {', '.join(closed)}. Does it listen on 0.0.0.0?")
    return UrlCheck(job, url, False if closed and is_http else None, notes)


def _settled(attempt: Callable[[], Probe]) -> Probe:
    for _ in poll(SETTLE_S, _RETRY_S):
        if not (probe := attempt()).error:
            break
    return probe


def find_entrances(client: Client) -> Entrances:
    """Return the addresses at which this machine can reach the ingress."""
    settings = client.locate()
    # Behind NAT, only the user's own route to the cluster has its public address.
    host = urlsplit(
        f"//{settings.ssh.removeprefix('ssh://')}" if settings.ssh else settings.address
    )
    reached = resolve(host.hostname or "") or []
    stubs = [stub for stub in list_nodes(client, optional=True) if stub.address]
    floating, serving, conflicting = list[str](), [], set[str]()
    ipv6, excluded = list[str](), set[str]()
    # Other pools may have many nodes, and none that serves routes.
    ready = sorted(
        (stub for stub in stubs if stub.status == "ready"),
        key=lambda stub: stub.node_pool != DEFAULT_POOL,
    )
    for stub in ready[:_MAX_NODES]:
        node = find(client, f"/v1/node/{stub.id}", optional=True) or {}
        attributes = node.get("Attributes") or {}
        if EXCLUDED_ATTRIBUTE in attributes:
            excluded.add(stub.id)
            continue
        networks = (node.get("NodeResources") or {}).get("Networks") or ()
        ipv6 += [network["IP"] for network in networks if ":" in network.get("IP", "")]
        address = attributes.get(PUBLIC_ATTRIBUTE, stub.address)
        floating += attributes.get(FLOATING_ATTRIBUTE, "").split()[:1]
        if "cannot listen on 0.0.0.0" in attributes.get(PROBLEMS_ATTRIBUTE, ""):
            conflicting.update((address, stub.address))
        if HAPROXY_ATTRIBUTE in attributes:
            serving.append(address)
    preferred = sorted(
        dict.fromkeys([*floating, *reached, *serving]),
        key=lambda address: (is_loopback(address), address in conflicting),
    )
    known = {*preferred, *(stub.address for stub in stubs if stub.id not in excluded)}
    if not is_local(client):
        known = {address for address in known if not is_loopback(address)}
    ipv6 = [address for address in ipv6 if not is_loopback(address)]
    return Entrances([address for address in preferred if address in known], known, ipv6)


def is_local(client: Client) -> bool:
    """Whether the cluster's loopback addresses are this machine's."""
    host = urlsplit(client.settings.address).hostname or ""
    return not client.settings.ssh and is_loopback(host)


def is_loopback(host: str) -> bool:
    """Return whether a name or an address means this machine."""
    return host in ("localhost", "::1") or host.startswith("127.")


def _certificate(
    client: Client, namespace: str, host: str, wait_s: float
) -> IngressCertificate | None:
    for _ in poll(wait_s, _RETRY_S):
        listed = readable(client, "/v1/ingress/certificates", namespace=namespace)
        rows = (row for row in views(IngressCertificate, listed) if row.status != "unused")
        row = next((row for row in rows if row.name == host), None)
        if row is None or row.status != "pending":
            break
    return row


def _route_problems(client: Client, namespace: str, job: str, host: str) -> tuple[bool, list[str]]:
    """Return whether the job's routes for a host name are blocked, and the problems that the servers know of."""
    listed = views(IngressRoute, readable(client, "/v1/ingress/routes", namespace=namespace))
    routes = [
        route
        for route in listed
        if job in route.jobs and any(prefix.startswith(f"{host}/") for prefix in route.prefixes)
    ]
    problems = dict.fromkeys(f"Ingress: {text}." for route in routes for text in route.problems)
    return {route.status for route in routes} == {"blocked"}, list(problems)


def _certificate_notes(
    client: Client, namespace: str, certificate: IngressCertificate | None, probe: Probe
) -> Iterator[str]:
    if certificate and certificate.error:
        verb = "renewed" if certificate.expiry_time else "issued"
        yield f"The certificate could not be {verb}: {certificate.error}"
        if certificate.source == "acme":
            words = [certificate.name]
            hint = format_command(
                client.settings, "ingress certificate retry", words, namespace=namespace
            )
            yield f"After you fix that, run: {hint}"
    elif certificate and certificate.status == "pending" and probe.error:
        hint = format_command(client.settings, "ingress certificate list", [], namespace=namespace)
        yield f"The certificate has not been issued yet. To check on it, run: {hint}"
    elif probe.untrusted and certificate and certificate.source == "cluster":
        yield "The certificate is from the cluster's CA, which browsers do not trust."
        words = ["acme.accept_terms=true"]
        yield f"To use Let's Encrypt, run: {format_command(client.settings, 'cluster set', words)}"
    elif probe.untrusted:
        yield f"This machine does not trust the certificate: {probe.untrusted.rstrip('.')}."


def _dns_notes(
    host: str, resolved: list[str] | None, entrances: Entrances, address: str
) -> Iterator[str]:
    record = f"{host} {'AAAA' if ':' in address else 'A'} {address}"
    own = {*entrances.known, *entrances.ipv6}
    if resolved is None:
        yield "DNS is unavailable on this machine, so the name was not checked."
        yield f"It needs this DNS record: {record}"
    elif _EXAMPLE_NAME.search(host):
        yield f"This name is reserved for examples. Use your own, and point it to {address}."
    elif not resolved:
        yield f"The name does not resolve. Create this DNS record: {record}"
    elif others := [other for other in resolved if other not in own]:
        yield f"The name resolves to {', '.join(others)}, which no node advertises."
        if all(":" in other for other in others) and len(others) < len(resolved):
            yield from _stale_ipv6_notes(host, entrances.ipv6)
            return
        yield f"Unless that leads to the cluster, replace it with this DNS record: {record}"
    else:
        return
    with contextlib.suppress(ValueError):
        if not ipaddress.ip_address(address).is_global:
            yield "That address is private. For a public site, use the host's public address."


def _stale_ipv6_notes(host: str, addresses: Sequence[str]) -> Iterator[str]:
    yield "Let's Encrypt and browsers try IPv6 first."
    if addresses:
        yield f"Unless that leads to the cluster, replace it with this DNS record: {host} AAAA {addresses[0]}"
    else:
        yield "Unless that leads to the cluster, delete its AAAA record."
