"""Generate the HAProxy rules of routes' middleware.

Text from users goes into files, or is hex-escaped into a single word. txn.step counts the blocks that a request has reached, so
that a block changes only the responses that pass back through it. txn.uri is the request's target before `strip_path`.
"""

import bisect
import ipaddress
import math
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from nomadpy.agent.ingress.backends import backend_name, digest, route_backend
from nomadpy.agent.ingress.rules import DENY_DOT_SEGMENTS, UNAVAILABLE, body_limit
from nomadpy.models.network.ingress import Route
from nomadpy.models.network.middleware import (
    GROUP_REFERENCE,
    BasicAuth,
    Cors,
    ForwardAuth,
    Middleware,
    RateLimit,
    Redirect,
    Rewrite,
)

SCRIPT = Path(__file__).with_name("middleware.lua").read_text()

_HTML = "content-type 'text/html; charset=utf-8'"
_MAINTENANCE_PAGE = (
    "<!doctype html><title>Maintenance</title><h1>This site is down for maintenance.</h1>"
)
_OWN_ERRORS = frozenset((400, 403, 408, 413, 429, 500, 502, 503, 504))
"""The statuses of the responses that HAProxy generates for a route."""
_COMPRESSED = (
    "text/html text/plain text/css text/csv text/xml text/javascript application/javascript application/json "
    "application/xml application/rss+xml application/atom+xml application/wasm image/svg+xml"
)
_WWW = Redirect(regex=r"^(https?)://www\.", replacement="$1://", permanent=True)
_SCRATCH = "x-nomadpy-scratch"
"""Only a header can be rewritten with a regular expression that is a word of its own."""
_PASSED = "{ var(txn.verdict) -m str pass }"
_HTTPS = "{ var(txn.scheme) -m str https }"


class MiddlewareRules:
    """file: stores lines and returns their path. to_https: the rule that redirects to HTTPS."""

    def __init__(
        self,
        routes: list[Route],
        file: Callable[[Iterable[str]], str],
        trusted_proxies: tuple[str, ...],
        to_https: str,
    ) -> None:
        self._file = file
        self._trusted = trusted_proxies
        self._to_https = to_https
        self._userlists: dict[str, dict[str, str]] = {}
        self._identity_headers: dict[tuple[str, str], set[str]] = {}
        self._prefixes: dict[str, dict[str, set[str]]] = {}
        for route in routes:
            for job in route.jobs:
                self._identity_headers.setdefault((route.namespace, job), set()).update(
                    _identity_headers(route)
                )
            for prefix in route.prefixes:
                owners = self._prefixes.setdefault(prefix.partition("/")[0], {}).setdefault(
                    prefix.lower(), set()
                )
                if route.is_restricted:
                    owners.add(route_backend(route))
        self._sorted_prefixes = {
            host: sorted(prefixes) for host, prefixes in self._prefixes.items()
        }

    def sections(self) -> Iterator[str]:
        """Yield what the rules so far depend on."""
        yield from ("frontend auth", "bind unix@auth.sock mode 666", "timeout client 40s")
        yield "http-request set-var(txn.backend) req.hdr(x-nomadpy-backend)"
        yield "http-request del-header x-nomadpy-backend"
        yield "use_backend %[var(txn.backend)]"
        for name, users in self._userlists.items():
            yield f"userlist {name}"
            yield from (
                f"user {_word(user)} password {_word(hash_)}" for user, hash_ in users.items()
            )

    def preamble(self, route: Route) -> Iterator[str]:
        """Yield the rules that need the request as the client sent it."""
        # An application trusts these headers on its public paths too.
        names = _identity_headers(route).union(
            *(self._identity_headers[route.namespace, job] for job in route.jobs)
        )
        for name in sorted(names):
            yield f"http-request del-header ^{re.sub('[^a-z0-9]', '[^a-z0-9]', name)}$ -m reg"
        yield from self._disguised_paths(route)
        if not route.middleware:
            return
        # An auth service would read another host name from `example.org:1@example.com`.
        yield "http-request deny deny_status 400 unless { req.fhdr(host) -m reg '^[][:0-9a-f]{1,50}$' '^[A-Za-z0-9_.-]{1,254}(:[0-9]{1,5})?$' }"
        yield "http-request set-var(txn.host) 'req.fhdr(host),lower,rtrim(.),regsub(\"[.]+:\",:)'"
        yield "http-request set-var(txn.uri) pathq"
        yield "http-request set-var(txn.scheme) str(http)"
        yield "http-request set-var(txn.scheme) str(https) if { req.hdr(x-forwarded-proto) -m str https }"
        yield "http-request set-var(txn.client) src"
        if self._trusted:
            # A counted upload already lists the nearest of up to three proxies.
            for hop in (1, 2, 3, 4):
                yield f"http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-{hop}) if {self._client_in(self._trusted)}"
        # An IPv6 client usually has a whole /64.
        yield "http-request set-var(txn.network) var(txn.client),ipmask(32,64)"

    def rules(self, route: Route) -> Iterator[str]:
        """Yield the rules of each block."""
        steps = list(enumerate(route.middleware, 1))
        for step, block in steps:
            yield f"http-request set-var(txn.step) int({step})"
            yield from self._admit(route, step, block)
            yield from self._edit_request(block)
        for step, block in reversed(steps):
            yield from self._edit_response(block, f"if {{ var(txn.step) -m int ge {step} }}")
        pages = {
            status: page.body
            for block in route.middleware
            for page in block.error_page or ()
            for status in page.status or ()
        }
        for status, body in pages.items():
            response = (
                f"status {status} {_HTML} file {self._file([body])} hdr Cache-Control no-store"
            )
            yield f"http-response return {response} if {{ status {status} }}"
            if status in _OWN_ERRORS:
                yield f"http-error {response}"
        if any(
            block.forward_auth and block.forward_auth.response_cookies for block in route.middleware
        ):
            yield "http-response lua.auth_cookies"
        if any(block.compress for block in route.middleware):
            yield from ("compression algo gzip", f"compression type {_COMPRESSED}")

    def _disguised_paths(self, route: Route) -> Iterator[str]:
        """Reject paths such as //admin and /%61dmin if /admin belongs to another route that restricts access."""
        own = {route_backend(route)}
        verdicts = {}
        for start in route.prefixes:
            host = start.partition("/")[0]
            for prefix in _starting_with(self._sorted_prefixes[host], start.lower()):
                verdicts[prefix] = "pass" if self._prefixes[host][prefix] <= own else "deny"
        if "deny" in verdicts.values():
            ordered = sorted(verdicts, key=lambda prefix: (-len(prefix), prefix))
            file = self._file(f"{prefix} {verdicts[prefix]}" for prefix in ordered)
            yield DENY_DOT_SEGMENTS
            yield "http-request set-var(txn.lenient) path,lua.lenient_path"
            yield "http-request deny deny_status 400 unless { var(txn.lenient) -m found }"
            yield f"http-request deny deny_status 400 if {{ var(txn.site),concat(,txn.lenient),map_beg({file}) -m str deny }}"

    def _admit(self, route: Route, step: int, block: Middleware) -> Iterator[str]:
        namespace = digest(route.namespace)
        if block.allow:
            yield f"http-request deny deny_status 403 unless {self._client_in(block.allow)}"
        if block.rate_limit:
            yield from _rate_limit(
                namespace, digest(f"{route_backend(route)} {step}"), block.rate_limit
            )
        if page := block.maintenance:
            exempt = f" unless {self._client_in(page.allow)}" if page.allow else ""
            file = self._file([page.body or _MAINTENANCE_PAGE])
            yield f"http-request return status 503 {_HTML} file {file} hdr Retry-After 60 hdr Cache-Control no-store{exempt}"
        if block.redirect_https:
            yield f"{self._to_https} unless {_HTTPS}"
        if block.redirect_www:
            yield from _redirect(_WWW)
        if block.redirect:
            yield from _redirect(block.redirect)
        if block.cors:
            yield from _preflight(block.cors)
        if block.basic_auth:
            yield from self._basic_auth(namespace, block.basic_auth)
        if block.forward_auth:
            yield from _forward_auth(route.namespace, block.forward_auth)
        if block.max_body_bytes:
            yield from body_limit(block.max_body_bytes)

    def _basic_auth(self, namespace: str, auth: BasicAuth) -> Iterator[str]:
        users = dict(user.split(":", 1) for user in auth.users or ())
        hashes = self._file(f"{user} {hash_}" for user, hash_ in users.items())
        userlist = digest(hashes)
        self._userlists[userlist] = {
            user: hash_ for user, hash_ in users.items() if hash_.startswith("$2")
        }
        yield "http-request unset-var(txn.hash)"
        yield f"http-request set-var(txn.hash) http_auth_user,map_str({hashes})"
        yield from _lua("basic_auth", namespace, userlist)
        yield "http-request deny deny_status 429 if { var(txn.verdict) -m str busy }"
        challenge = _text(f'Basic realm="{auth.realm or "Restricted"}"')
        yield f"http-request return status 401 content-type text/plain string Unauthorized hdr WWW-Authenticate {challenge} unless {_PASSED}"
        if auth.user_header:
            yield f"http-request set-header {_word(auth.user_header)} %[http_auth_user]"
        if not auth.keep_header:
            yield "http-request del-header Authorization"

    def _edit_request(self, block: Middleware) -> Iterator[str]:
        if prefixes := block.strip_prefixes:
            yield "http-request unset-var(txn.cut)"
            for number, prefix in enumerate(prefixes):
                chosen = f"if {{ var(txn.cut) -m int {number} }}"
                yield f"http-request set-var(txn.cut) int({number}) if !{{ var(txn.cut) -m found }} {{ path -m beg {_word(prefix)} }}"
                yield f"http-request add-header X-Forwarded-Prefix {_text(prefix)} {chosen}"
                yield f"http-request set-var(txn.emptied) int(1) {chosen} {{ path -m len {len(prefix)} }}"
                yield f"http-request set-path /%[path,bytes({len(prefix)}),regsub(^/,)] {chosen}"
        if block.rewrite:
            yield from _substitute("%[path]", block.rewrite)
            yield "http-request set-header X-Replaced-Path %[path] if changed"
            yield "http-request set-path /%[var(txn.after),regsub(^/,)] if changed"
        if block.add_prefix:
            added = f"http-request set-path {_text(block.add_prefix)}"
            yield f"{added}%[path]"
            # Replacing /old with /new must not add a slash to /old itself.
            yield f"{added} if {{ var(txn.emptied) -m found }} {{ path -m len {len(block.add_prefix) + 1} }}"
        if prefixes or block.rewrite or block.add_prefix:
            yield DENY_DOT_SEGMENTS
            yield "http-request set-var(txn.uri) pathq"
        for name, value in (block.request_headers or {}).items():
            yield f"http-request {_header_action(name, value)}"

    def _edit_response(self, block: Middleware, reached: str) -> Iterator[str]:
        for name, value in (block.response_headers or {}).items():
            yield f"http-after-response {_header_action(name, value)} {reached}"
        if block.hsts:
            yield f"http-after-response {_header_action('Strict-Transport-Security', block.hsts.header)} {reached} {_HTTPS}"
        if cors := block.cors:
            rule = "http-after-response set-header Access-Control"
            if "*" in (cors.origins or ()):
                yield f"{rule}-Allow-Origin * {reached}"
            elif cors.origins:
                yield f"{rule}-Allow-Origin %[var(txn.origin)] {reached} {{ var(txn.origin) -m str -f {self._file(cors.origins)} }}"
                yield f"http-after-response add-header Vary Origin {reached}"
            if cors.credentials:
                yield f"{rule}-Allow-Credentials true {reached}"
            if cors.expose_headers:
                yield f"{rule}-Expose-Headers {_text(','.join(cors.expose_headers))} {reached} !{{ var(txn.preflight) -m found }}"

    def _client_in(self, networks: Iterable[str]) -> str:
        file = self._file(
            ["# addresses", *(str(ipaddress.ip_network(entry, strict=False)) for entry in networks)]
        )
        return f"{{ var(txn.client) -m ip -f {file} }}"


def _starting_with(ordered: list[str], start: str) -> list[str]:
    end = bisect.bisect_right(ordered, start, key=lambda text: text[: len(start)])
    return ordered[bisect.bisect_left(ordered, start) : end]


def _identity_headers(route: Route) -> set[str]:
    """Return the headers that only middleware may set. Credentials are exempt, since an application verifies them."""
    names: list[str] = []
    for block in route.middleware:
        if block.forward_auth:
            names += block.forward_auth.response_headers or ()
        if block.basic_auth:
            names.append(block.basic_auth.user_header)
    return {name.lower() for name in names} - {"", "authorization", "cookie"}


def _lua(action: str, *arguments: object) -> Iterator[str]:
    yield "http-request set-var(txn.verdict) str(deny)"
    yield f"http-request lua.{action} {' '.join(_word(str(argument)) for argument in arguments)}"


def _rate_limit(namespace: str, rule: str, limit: RateLimit) -> Iterator[str]:
    interval_s = (limit.period or 1e9) / 1e9 / limit.requests
    yield from _lua("rate_limit", namespace, rule, 1 / interval_s, limit.burst or limit.requests)
    yield f"http-request set-var(txn.retry) str({rule}) unless {_PASSED}"
    yield f"http-request deny deny_status 429 unless {_PASSED}"
    yield f"http-after-response set-header Retry-After {math.ceil(interval_s)} if {{ var(txn.retry) -m str {rule} }}"


def _forward_auth(namespace: str, auth: ForwardAuth) -> Iterator[str]:
    headers = (
        ",".join(names or ()).lower() for names in (auth.request_headers, auth.response_headers)
    )
    lists = ";".join((*headers, ",".join(auth.response_cookies or ())))
    yield from _lua(
        "forward_auth",
        backend_name("auth", namespace, auth.service),
        auth.service,
        auth.path or "/",
        lists,
    )
    yield f"{UNAVAILABLE} unless {_PASSED}"


def _preflight(cors: Cors) -> Iterator[str]:
    headers = {
        "Allow-Methods": ",".join(cors.methods or ()),
        "Allow-Headers": ",".join(cors.headers or ()),
        "Max-Age": str((cors.max_age or 0) // 10**9),
    }
    listed = " ".join(
        f"hdr Access-Control-{name} {_text(value)}" for name, value in headers.items() if value
    )
    yield "http-request set-var(txn.origin) req.fhdr(origin)"
    yield "http-request set-var(txn.preflight) req.fhdr(access-control-request-method) if METH_OPTIONS { var(txn.origin) -m found }"
    # HAProxy drops the headers of a response without a body.
    yield f"http-request return status 200 content-type text/plain string OK {listed} if {{ var(txn.preflight) -m found }}"


def _redirect(rule: Redirect) -> Iterator[str]:
    yield from _substitute("%[var(txn.scheme)]://%[var(txn.host)]%[var(txn.uri)]", rule)
    for_get, for_others = (301, 308) if rule.permanent else (302, 307)
    yield f"http-request redirect code {for_get} location %[var(txn.after)] if changed {{ method GET }}"
    yield f"http-request redirect code {for_others} location %[var(txn.after)] if changed"


def _substitute(subject: str, rule: Rewrite) -> Iterator[str]:
    """Set txn.after to `subject` with its first match replaced, and define the condition `changed`."""
    groups = len(re.findall(r"\((?!\?)", re.sub(r"\\.|\[(?:\\.|[^\]\\])*\]", "x", rule.regex)))
    pattern = f"(*LIMIT_MATCH=20000)^(.*?)(?:{rule.regex})(.*)$"
    middle = GROUP_REFERENCE.sub(
        lambda match: f"\\{int(match[1] or match[2]) + 1}", rule.replacement
    )
    replacement = f"\\1{middle}\\{groups + 2}"
    yield f"http-request set-header {_SCRATCH} {subject}"
    yield f"http-request set-var(txn.before) req.fhdr({_SCRATCH})"
    yield "http-request return status 414 if { var(txn.before) -m len 8193: }"
    yield f"http-request replace-header {_SCRATCH} {_word(pattern)} {_text(replacement)}"
    yield f"http-request set-var(txn.after) req.fhdr({_SCRATCH})"
    yield f"http-request del-header {_SCRATCH}"
    yield "acl changed var(txn.after),strcmp(txn.before),bool -m bool"


def _header_action(name: str, value: str) -> str:
    return (
        f"set-header {_word(name)} {_text(value.strip())}"
        if value.strip()
        else f"del-header {_word(name)}"
    )


def _text(text: str) -> str:
    """Quote text where HAProxy expects a format string."""
    return _word(text.replace("%", "%%"))


def _word(text: str) -> str:
    return re.sub(rb"[^\w.,:;/=-]", lambda match: b"\\x%02x" % match[0][0], text.encode()).decode()
