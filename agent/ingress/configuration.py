"""Generate HAProxy's configuration. Pure.

Text from jobs never appears unescaped: host names and paths go into map files, and names are reduced to safe words.
Every file is named by its digest, so a new configuration cannot change what the running one uses. Paths are relative to the
directory of sockets, which is also the workers' chroot.

Requests for `proxy { host_names }` services are forwarded to the built-in proxy, which identifies their callers and handles mutual TLS. It also
queues requests for a route that has no instance, and wakes a job that is scaled to zero.
"""

import functools
import re
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from nomadpy.agent.ingress import asset_retries, body_limits, in_progress, single_delivery
from nomadpy.agent.ingress.backends import (
    BUILTIN,
    CACHED,
    FILES,
    Servers,
    auth_backends,
    backend_name,
    ca_file,
    digest,
    endpoint,
    protocol_options,
    route_backend,
    servers_of,
)
from nomadpy.agent.ingress.requests import stuck
from nomadpy.agent.ingress.rules import DENY_DOT_SEGMENTS, UNAVAILABLE, body_limit
from nomadpy.agent.ingress.settings import IngressSettings
from nomadpy.agent.proxy.table import HOSTS_SOCKET, waiting_socket
from nomadpy.models.network.certificates import Bundles
from nomadpy.models.network.ingress import (
    ANY_HOST,
    EXACT,
    LONGEST_TIMEOUT_S,
    Route,
    is_valid_host,
    is_valid_path,
    without_middleware_support,
)
from nomadpy.models.nodes.proxy import ProxiedService

if TYPE_CHECKING:
    from nomadpy.agent.ingress.middleware import MiddlewareRules

STATS_SOCKET = "stats.sock"

_READINESS_PATH = "/.well-known/nomadpy/ready"
_HOST = "req.fhdr(host),field(1,:),lower,rtrim(.)"
_HTTP2_FIRST, _HTTP1_FIRST = "alpn h2,http/1.1", "alpn http/1.1,h2"
_LOG_FORMAT = (
    "%ci [%tr] %b/%s %ST %B %Ta %tsc %HM %{+Q,+E}[var(txn.site)] "
    "%{+Q,+E}[var(txn.path),bytes(0,2000)] %HV %Tr %[var(txn.real_ip)] %[var(txn.body)] %[date(0,ms)]"
)
"""Without the query string, which often has secrets. requests/lines.py parses it."""
_BODY_FIELD = "%[var(txn.body)]"
_TIMEOUT_FIELD = "timeout=%[cur_server_timeout],%[fc_err],%[fs.aborted]"
_FORWARDED = ("forwarded", "real-ip", "real_ip")
"""Parts of header names. Many frameworks treat underscores like hyphens, and a regular expression would be slower."""
_NOT_HTTPS = "!{ req.hdr(x-forwarded-proto) -m str https }"
_IS_EVENT_STREAM = "{ res.hdr(content-type) -i -m beg text/event-stream }"
_REWRITE_KB = 16
"""The part of each buffer that is reserved for added headers."""

PROBE_SOURCE = "127.0.0.77"
"""The address of the requests that check a release, which are not part of an application's figures."""
Place = tuple[str, int]
"""An address and a port."""


class Host(NamedTuple):
    """The host settings that the configuration depends on. user: the workers' UID and GID, or None if the agent is not root."""

    user: tuple[int, int] | None
    max_connections: int
    supports_middleware: bool = True
    max_per_address: int = 0
    """Keeps one client from taking all of a small host's connections. 0 is no limit."""
    supports_pool_names: bool = False
    blames_client_for_timeouts: bool = False
    """Whether it logs an instance that stalls in its response as a client that left."""
    hides_cut_responses: bool = False
    """Whether it ends an HTTP/2 stream normally when an instance closes its connection in the middle of a response."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """What one node serves.

    named: the services with `host_names`. terminates_named: whether `bundles` has their certificate; if not, their TLS passes through.
    """

    routes: list[Route] = []
    named: list[ProxiedService] = []
    bundles: Bundles = Bundles()
    terminates_named: bool = False
    reject_plain_http: bool = False
    http: list[Place] = []
    https: list[Place] = []
    is_drained: bool = False


class Configuration(NamedTuple):
    """mark: changes whenever a reload is needed, and is the running process's description. files: contents by name."""

    text: str
    mark: str
    files: dict[str, str]
    servers: Servers

    def __repr__(self) -> str:
        """Omit the files, which have private keys."""
        return f"Configuration({self.mark})"


def configuration(site: Site, settings: IngressSettings, host: Host) -> Configuration:
    """Return the configuration that serves `site`."""
    if not host.supports_middleware:
        site = msgspec.structs.replace(site, routes=without_middleware_support(site.routes))
    writer = _Writer(site, settings, host)
    backends = [
        (list(writer.backend(route)), servers_of(route, writer.pool_option))
        for route in site.routes
    ]
    backends += [
        (
            [
                f"backend {name}",
                "balance roundrobin",
                "timeout server 30s",
                "http-reuse always",
                "retry-on conn-failure empty-response",
            ],
            own,
        )
        for name, own in auth_backends(site.routes).items()
    ]
    lines = [*_global(settings, host), *writer.scripts, *_defaults()]
    lines += _limit_addresses(writer.frontends(), settings, host)
    lines += writer.builtin_backends()
    lines += [*in_progress.table(), *stuck.table()]
    static, servers = list(lines), {}
    for backend, own in backends:
        static += backend
        servers.update(own)
        lines += backend
        lines += [
            f"server {key[1]} {server.options} weight {server.weight}"
            for key, server in own.items()
        ]
    mark = digest("\n".join(static))
    lines.insert(1, f"description {mark}")
    sections = ("global", "defaults", "frontend ", "backend ", "userlist ")
    text = "".join(f"\n{line}\n" if line.startswith(sections) else f"  {line}\n" for line in lines)
    return Configuration(
        f"# Generated by nomadpy. Do not edit.\n{text}", mark, writer.files, servers
    )


def _global(settings: IngressSettings, host: Host) -> Iterator[str]:
    yield "global"
    yield f"stats socket unix@../{STATS_SOCKET} mode 600 level admin expose-fd listeners"
    yield f"maxconn {settings.max_connections or host.max_connections}"
    yield "no strict-limits"
    yield f"tune.bufsize {(settings.max_header_kb + _REWRITE_KB) * 1024}"
    yield f"tune.maxrewrite {_REWRITE_KB * 1024}"
    # A replaced worker keeps its open connections, within these limits.
    yield "hard-stop-after 1h"
    yield "mworker-max-reloads 50"
    yield "ssl-default-bind-options ssl-min-ver TLSv1.2"
    if settings.access_log:
        yield "log stdout len 8192 format raw local0 info info"
    if host.user is not None:
        yield from ("chroot .", f"uid {host.user[0]}", f"gid {host.user[1]}")


def _limit_addresses(
    frontends: Iterator[str], settings: IngressSettings, host: Host
) -> Iterator[str]:
    """Add the limit per address to the frontends that clients connect to."""
    if settings.max_connections or not host.max_per_address:
        yield from frontends
        return
    for line in frontends:
        yield line
        if line in ("frontend web", "frontend tls-port"):
            for network in settings.trusted_proxies:
                yield f"tcp-request connection accept if {{ src {network} }}"
            yield "tcp-request connection track-sc2 src table addresses"
            yield f"tcp-request connection reject if {{ sc2_conn_cur gt {host.max_per_address} }}"
    yield "backend addresses"
    yield f"stick-table type ipv6 size {host.max_connections} expire 10s store conn_cur"


def _defaults() -> Iterator[str]:
    yield "defaults"
    yield "mode http"
    yield "timeout connect 2s"
    yield "timeout client-fin 30s"
    yield "timeout http-request 30s"
    yield "timeout http-keep-alive 2m"
    yield "timeout server 24d"
    # Only connections and asset_retries.py's requests are retried. Keeping a copy of each request to repeat it costs a tenth of the throughput.
    yield "retries 3"
    yield "option redispatch 1"
    # Otherwise a reload closes idle connections, on which a request may be under way.
    yield "option idle-close-on-response"


class _Writer:
    def __init__(self, site: Site, settings: IngressSettings, host: Host) -> None:
        self._site = site
        self._settings = settings
        self._logs_timeout = host.blames_client_for_timeouts
        self._prefers_http1 = host.hides_cut_responses and not settings.prefer_http2
        self._has_detour = not host.supports_pool_names
        self.pool_option = "" if self._has_detour else single_delivery.POOL_OPTION
        self.files: dict[str, str] = {}
        self._targets = {
            f"{name}/": backend_name("hosts", service.namespace, service.name)
            for service in site.named
            for name in service.host_names
            if is_valid_host(name)
        }
        self._named = [prefix.rstrip("/") for prefix in self._targets]
        for route in site.routes:
            self._targets.update(dict.fromkeys(_prefixes(route), route_backend(route)))
        port = site.https[0][1] if site.https else 443
        host_port = f"%[{_HOST}]" + ("" if port == 443 else f":{port}")
        self._redirect = f"http-request redirect code 308 location https://{host_port}%[pathq]"
        self.scripts: list[str] = []
        self._counts_bodies = host.supports_middleware and any(
            map(body_limits.limit_bytes, site.routes)
        )
        if self._counts_bodies:
            self.scripts.append(f"lua-load-per-thread {self._file([body_limits.script()])}")
        self._middleware: MiddlewareRules | None = None
        if any(route.middleware or route.is_closed for route in site.routes):
            from nomadpy.agent.ingress import middleware

            self.scripts.append(f"lua-load {self._file([middleware.SCRIPT])}")
            to_https = self._redirect.replace("pathq", "var(txn.uri)")
            self._middleware = middleware.MiddlewareRules(
                site.routes, self._file, settings.trusted_proxies, to_https
            )

    def frontends(self) -> Iterator[str]:
        """The TLS port needs a first stage that inspects the connection only if some service has `host_names`."""
        site = self._site
        alpn = _HTTP1_FIRST if self._prefers_http1 else _HTTP2_FIRST
        tls = f"ssl strict-sni {alpn} crt-list {self._file(self._certificates())}"
        yield "frontend web"
        yield from _binds(site.http)
        if site.named:
            yield f"bind unix@tls.sock mode 666 accept-proxy {tls}"
        else:
            yield from _binds(site.https, f" {tls}")
        # This timeout also closes an HTTP/2 stream on which the client may still send. All routes share it, so the
        # long default of routes from tags does not count.
        streams = (route for route in site.routes if route.http2 and route.source == "ingress")
        quiet_s = max([60, *(route.timeout_s for route in streams)])
        yield f"timeout client {int(quiet_s * 1000)}"
        yield from self._routing()
        if site.named:
            # Like the built-in proxy, this frontend lets a client pause for as long as it answers TCP keepalives.
            yield from ("frontend named", "timeout client 24d")
            yield "bind unix@plain.sock mode 666 accept-proxy"
            yield f"bind unix@named.sock mode 666 accept-proxy {tls}"
            yield from self._routing()
        if site.named and site.https:
            yield from self._first_stage()
        if self._middleware is not None:
            yield from self._middleware.sections()
        if self._counts_bodies:
            yield from body_limits.sections()
            yield from self._routing_again()
        if self._has_detour:
            yield from single_delivery.sections()
            yield from self._routing_again(single_delivery.CLIENT_VERSION)

    def _certificates(self) -> Iterator[str]:
        """The lines of the certificate list.

        gRPC clients offer only HTTP/2, so they get it in any case. A host that has only HTTP/2 routes prefers it for all clients.
        """
        routes = self._site.routes if self._prefers_http1 else ()
        http2_hosts = {host for route in routes if route.http2 for host in route.hosts}
        http2_hosts -= {host for route in routes if not route.http2 for host in route.hosts}
        bundles = self._site.bundles.bundles
        names = {name for bundle in bundles for name in bundle.host_names}
        for bundle in bundles:
            for name in filter(is_valid_host, bundle.host_names):
                pem = self._file([bundle.pem])
                is_http2 = name in http2_hosts and not name.startswith("*.")
                yield f"{pem} [{_HTTP2_FIRST}] {name}" if is_http2 else f"{pem} {name}"
                for host in sorted(http2_hosts - names) if name.startswith("*.") else ():
                    if is_valid_host(host) and host.partition(".")[2] == name[2:]:
                        yield f"{pem} [{_HTTP2_FIRST}] {host}"

    def _routing_again(self, version: str = "%HV") -> Iterator[str]:
        """The rules of an internal frontend, whose requests already have their forwarded headers."""
        yield from self._logging(version)
        yield from self._find_site()
        yield from self._choose_backend()

    def _logging(self, version: str = "%HV") -> Iterator[str]:
        """X-Real-IP must be final by now."""
        if self._settings.access_log:
            log_format = _LOG_FORMAT.replace("%HV", version)
            if self._logs_timeout:
                log_format = log_format.replace(_BODY_FIELD, f"{_TIMEOUT_FIELD} {_BODY_FIELD}")
            yield from ("log global", "option dontlognull", f"log-format '{log_format}'")
            yield f"http-request set-log-level silent if {{ src {PROBE_SOURCE} }}"
            yield f"http-response set-var(txn.body) str(events) if {_IS_EVENT_STREAM}"
            if self._settings.trusted_proxies:
                yield "http-request set-var(txn.real_ip) req.hdr_ip(x-real-ip)"

    def _routing(self) -> Iterator[str]:
        # After an upgrade to HTTP/2, requests would reach the instance without being routed.
        yield "http-request del-header Upgrade if { req.hdr(upgrade) -i -m beg h2 }"
        yield from self._readiness()
        yield from self._find_site()
        yield from self._challenges()
        yield from self._forwarded_headers()
        yield from self._logging()
        yield from self._named_rules()
        if not self._has_detour:
            yield single_delivery.unique_pool()
        if self._counts_bodies:
            yield from body_limits.detour(self._body_limit())
        if self._has_detour:
            yield from single_delivery.detour(self._body_limit())
        yield from self._choose_backend()

    def _body_limit(self) -> str:
        """Return an expression for the limit of the request's route, if it has one, or "" if no route does."""
        limits = {
            route_backend(route): str(limit)
            for route in self._site.routes
            if (limit := body_limits.limit_bytes(route))
        }
        return f"{self._prefix_map(self._targets)},map_str({self._map(limits)})" if limits else ""

    def _choose_backend(self) -> Iterator[str]:
        yield from in_progress.track_streams()
        if self._settings.access_log:
            yield from stuck.track_response()
        yield f"use_backend %[{self._prefix_map(self._targets)}]"
        yield "default_backend unknown"

    def builtin_backends(self) -> Iterator[str]:
        """The backends that are not routes."""
        yield "backend unknown"
        yield 'http-request return status 404 content-type text/plain string "No service has this host name and path.\\n"'
        yield "backend tls-only"
        yield 'http-request return status 400 content-type text/plain string "This port accepts only HTTPS.\\n"'
        for service in self._site.named:
            # The built-in proxy routes a connection by its first request, so services must not share one.
            yield f"backend {backend_name('hosts', service.namespace, service.name)}"
            yield "timeout tunnel 24d"
            yield f"server {BUILTIN} unix@{HOSTS_SOCKET} send-proxy{self.pool_option}"

    def backend(self, route: Route) -> Iterator[str]:
        """A route's backend, without its instances."""
        name = route_backend(route)
        yield f"backend {name}"
        yield "balance roundrobin"
        yield from asset_retries.rules(route)
        if route.backend_ca:
            self.files[ca_file(route)] = route.backend_ca
        yield f"timeout server {int(route.timeout_s * 1000)}"
        yield f"timeout tunnel {int(route.idle_timeout_s * 1000)}"
        if route.timeout_s >= LONGEST_TIMEOUT_S:
            # Otherwise an instance that hangs would hold the connections of clients that left long ago.
            yield "option abortonclose"
        if route.redirect:
            yield f"{self._redirect} if {_NOT_HTTPS}"
        if any(prefix.partition("/")[2] for prefix in route.prefixes):
            yield DENY_DOT_SEGMENTS
        if route.is_closed:
            yield UNAVAILABLE
        if self._middleware is not None:
            yield from self._middleware.preamble(route)
        if route.max_body_mb:
            yield from body_limit(route.max_body_mb * 1024 * 1024)
        if route.strip_path:
            yield from self._strip_path(route)
        if self._middleware is not None:
            yield from self._middleware.rules(route)
        if self._settings.access_log:
            yield from stuck.track_request(name)
        if not route.http2:
            # Some servers send a body in response to HEAD, which would corrupt the connection's next response.
            yield "http-request set-header Connection close if METH_HEAD"
            yield single_delivery.close_after_response()
        if route.sticky:
            secure = " secure" if route.redirect else ""
            yield f"cookie nomadpy_{digest(name, 8)} insert indirect nocache httponly dynamic{secure}"
            yield f"dynamic-cookie-key {digest(name)}"
        if route.source == "ingress":
            path = waiting_socket((route.namespace, route.service))
            yield f"server {BUILTIN} unix@{path} backup{protocol_options(route)}{self.pool_option}"

    def _strip_path(self, route: Route) -> Iterator[str]:
        paths = {prefix: prefix[prefix.index("/") :].rstrip(EXACT) for prefix in _prefixes(route)}
        lookup = self._prefix_map({prefix: path or "/" for prefix, path in paths.items()})
        yield f"http-request set-var(txn.prefix) {lookup}"
        yield "acl stripped var(txn.prefix) -m len 2:"
        yield "http-request set-header X-Forwarded-Prefix %[var(txn.prefix)] if stripped"
        for length in sorted({len(path) for path in paths.values() if path}):
            rest = f"var(txn.path),bytes({length}),regsub(^/,)"
            yield f"http-request set-path /%[{rest}] if {{ var(txn.prefix) -m len {length} }}"

    def _prefix_map(self, values: dict[str, str]) -> str:
        """Return an expression for the value of the request's longest prefix."""
        # The longest prefix comes first, for versions that search the file in order.
        ordered = sorted(values, key=lambda prefix: (-len(prefix), prefix))
        file = self._map({prefix: values[prefix] for prefix in ordered})
        return f"var(txn.site),concat(,txn.path,{EXACT}),map_beg({file})"

    def _find_site(self) -> Iterator[str]:
        """Set txn.site to the host of the routes that apply: the exact name, else its wildcard, else ANY_HOST."""
        hosts = sorted({prefix.partition("/")[0] for prefix in self._targets})
        known = self._map({host: host for host in hosts if host != ANY_HOST})
        unmatched = "unless { var(txn.site) -m found }"
        yield "http-request set-var(txn.path) path"
        yield f"http-request set-var(txn.site) {_HOST},map_str({known})"
        if any(host.startswith("*.") for host in hosts):
            yield f"http-request set-var(txn.site) '{_HOST},regsub(\"^[^.]+\",*),map_str({known})' {unmatched}"
        if ANY_HOST in hosts:
            yield f"http-request set-var(txn.site) str({ANY_HOST}) {unmatched}"

    def _readiness(self) -> Iterator[str]:
        """HAProxy answers directly, so that an outage of the servers or the agent does not fail the check."""
        status, text = (503, "draining") if self._site.is_drained else (200, "ready")
        yield (
            f'http-request return status {status} content-type text/plain string "{text}\\n" '
            f"hdr Cache-Control no-store if {{ path -m str {_READINESS_PATH} }}"
        )

    def _challenges(self) -> Iterator[str]:
        """Answer over TLS too, because the CA follows the redirect of a proxy in front (RFC 8555, 8.3)."""
        bundles = self._site.bundles
        if bundles.challenge_hosts and re.fullmatch(r"[\w-]+", bundles.thumbprint, re.ASCII):
            hosts = self._file(filter(is_valid_host, bundles.challenge_hosts))
            yield (
                f"http-request return status 200 content-type text/plain lf-string '%[path,field(4,/)].{bundles.thumbprint}' "
                f"if {{ path -m beg /.well-known/ }} {{ var(txn.site) -m str -f {hosts} }} "
                "{ path -m reg '^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$' }"
            )

    def _forwarded_headers(self) -> Iterator[str]:
        trusted = self._settings.trusted_proxies
        untrusted = f" unless {{ src -f {self._file(trusted)} }}" if trusted else ""
        yield from (f"http-request del-header {part} -m sub{untrusted}" for part in _FORWARDED)
        yield "option forwardfor"
        # The port that the client used, which differs from the node's behind NAT or a load balancer.
        yield "http-request set-var(req.port) ssl_fc,iif(443,80)"
        if trusted:
            yield f"http-request set-var(req.port) str(443) unless {_NOT_HTTPS}"
        yield (
            "http-request set-var(req.port) req.fhdr(host),field(-1,:) "
            "if { req.fhdr(host) -m sub : } { req.fhdr(host) -m reg ':[0-9]{1,5}$' }"
        )
        for name, value in (
            ("X-Forwarded-Proto", "%[ssl_fc,iif(https,http)]"),
            ("X-Forwarded-Host", "%[req.fhdr(host)]"),
            ("X-Forwarded-Port", "%[var(req.port)]"),
        ):
            missing = f" unless {{ req.hdr({name}) -m found }}" if trusted else ""
            yield f"http-request add-header {name} {value}{missing}"
        yield from self._real_ip()

    def _real_ip(self) -> Iterator[str]:
        """Many load balancers pass on a client's own X-Real-IP, so their X-Forwarded-For takes precedence."""
        if not self._settings.trusted_proxies:
            yield "http-request add-header X-Real-IP %[src]"
            return
        trusted = self._file(self._settings.trusted_proxies)
        yield "http-request set-var(req.client) src"
        for hop in (1, 2, 3):
            yield f"http-request set-var(req.client) req.hdr_ip(x-forwarded-for,-{hop}) if {{ var(req.client) -m ip -f {trusted} }}"
        yield (
            "http-request set-header X-Real-IP %[var(req.client)] "
            "if { req.hdr(x-forwarded-for) -m found } || !{ req.hdr(x-real-ip) -m found }"
        )

    def _named_rules(self) -> Iterator[str]:
        site = self._site
        if not site.named:
            return
        yield f"acl named var(txn.site) -m str -f {self._file(self._named)}"
        if not site.terminates_named:
            # A browser reused the connection of another host name, but this instance terminates TLS itself.
            yield "http-request deny deny_status 421 if named { ssl_fc }"
        if site.http:
            yield f"{self._redirect} if named {{ dst_port {site.http[0][1]} }} {_NOT_HTTPS}"

    def _first_stage(self) -> Iterator[str]:
        site = self._site
        yield from ("frontend tls-port", "mode tcp", "timeout client 24d", "option clitcpka")
        yield from _binds(site.https)
        yield "acl tls req.ssl_hello_type 1"
        yield "tcp-request inspect-delay 10s"
        yield "tcp-request content accept if tls"
        yield "tcp-request content accept if HTTP"
        yield "tcp-request content reject"
        yield f"use_backend {'tls-only' if site.reject_plain_http else 'stage:plain'} unless tls"
        stage = "named" if site.terminates_named else "passthrough"
        yield f"use_backend stage:{stage} if {{ req.ssl_sni,lower -m str -f {self._file(self._named)} }}"
        yield "default_backend stage:tls"
        for name, path in (
            ("plain", "plain.sock"),
            ("tls", "tls.sock"),
            ("named", "named.sock"),
            ("passthrough", HOSTS_SOCKET),
        ):
            yield from (f"backend stage:{name}", "mode tcp")
            yield f"server next unix@{path} send-proxy"

    def _map(self, values: dict[str, str]) -> str:
        # The comment keeps an empty map from sharing its file with an empty list, which HAProxy rejects.
        return self._file(["# map", *(f"{key} {value}" for key, value in values.items())])

    def _file(self, lines: Iterable[str]) -> str:
        text = "".join(f"{line}\n" for line in lines)
        name = digest(text, 32)
        self.files[name] = text
        return f"../{FILES}/{name}"


def _prefixes(route: Route) -> Iterator[str]:
    """The servers have validated these. Checking again keeps a bug there out of the map files."""
    return filter(_is_valid_prefix, route.prefixes)


@functools.lru_cache(maxsize=CACHED)
def _is_valid_prefix(prefix: str) -> bool:
    host, slash, path = prefix.partition("/")
    return (host == ANY_HOST or is_valid_host(host)) and is_valid_path(
        slash + path.removesuffix(EXACT).removesuffix("/")
    )


def _binds(endpoints: list[Place], options: str = "") -> Iterator[str]:
    for address, port in endpoints:
        yield f"bind {endpoint(address, port)}{' v6only' if ':' in address else ''}{options}"
