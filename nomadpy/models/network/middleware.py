"""The `middleware` blocks of an ingress route."""

import re

import msgspec

from nomadpy.models.base import Duration, Wire

VARIABLES = "nomad/ingress/"
"""The only variables that routes can use."""
DEFINITIONS = f"{VARIABLES}middleware/"
"""Named middleware. Each variable's item DEFINITION_ITEM is a list of Middleware in JSON."""
DEFINITION_ITEM = "definition"
NAME = re.compile(r"[a-z0-9_-]{1,100}")
MAX_BLOCKS = 32
"""Per route, counting those of named middleware."""
GROUP_REFERENCE = re.compile(r"\$(?:([0-9]+)|\{([0-9]+)\})")


class _Settings(Wire, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A misspelled setting is an error, because it may be what protects the route."""


class RateLimit(_Settings, frozen=True, kw_only=True):
    """A token bucket per client and node. period: 1s by default. burst: `requests` by default."""

    requests: int = 0
    period: Duration | None = None
    burst: int = 0


class Maintenance(_Settings, frozen=True, kw_only=True):
    """Respond with 503 and an HTML page, except to the addresses in `allow`."""

    body: str = ""
    allow: list[str] | None = None


class Rewrite(_Settings, frozen=True, kw_only=True):
    """Replace the first match in the path. `$1` in the replacement is the first group."""

    regex: str = ""
    replacement: str = ""


class Redirect(Rewrite, frozen=True, kw_only=True):
    """Replace the first match in the URL, and redirect there."""

    permanent: bool = False


class Cors(_Settings, frozen=True, kw_only=True):
    """Answer preflight requests, and add the Access-Control headers to responses."""

    origins: list[str] | None = None
    methods: list[str] | None = None
    headers: list[str] | None = None
    expose_headers: list[str] | None = None
    credentials: bool = False
    max_age: Duration | None = None


class BasicAuth(_Settings, frozen=True, kw_only=True):
    """users: `NAME:HASH` entries. Servers add the items of `variable` to them before nodes get the route."""

    variable: str = ""
    users: list[str] | None = None
    realm: str = ""
    user_header: str = ""
    keep_header: bool = False

    def __repr__(self) -> str:
        """Omit the hashes."""
        return f"BasicAuth({self.variable!r})"


class ForwardAuth(_Settings, frozen=True, kw_only=True):
    """Let a service in the namespace approve each request.

    request_headers: those sent to it; all by default. response_headers: those of its response that the instance gets.
    response_cookies: the cookies of an approval that the client gets.
    """

    service: str = ""
    path: str = ""
    request_headers: list[str] | None = None
    response_headers: list[str] | None = None
    response_cookies: list[str] | None = None


class Hsts(_Settings, frozen=True, kw_only=True):
    """max_age: a year by default."""

    max_age: Duration | None = None
    include_subdomains: bool = False
    preload: bool = False

    @property
    def header(self) -> str:
        """The value of Strict-Transport-Security."""
        seconds = 365 * 86_400 if self.max_age is None else self.max_age // 10**9
        return f"max-age={seconds}{'; includeSubDomains' if self.include_subdomains else ''}{'; preload' if self.preload else ''}"


class ErrorPage(_Settings, frozen=True, kw_only=True):
    """An HTML page that replaces responses with these status codes."""

    status: list[int] | None = None
    body: str = ""


class Middleware(_Settings, frozen=True, kw_only=True):
    """One block. Its settings apply to a request in the order of these fields. An empty header value removes the header."""

    use: list[str] | None = None
    allow: list[str] | None = None
    rate_limit: RateLimit | None = None
    maintenance: Maintenance | None = None
    redirect_https: bool = False
    redirect_www: bool = False
    redirect: Redirect | None = None
    cors: Cors | None = None
    basic_auth: BasicAuth | None = None
    forward_auth: ForwardAuth | None = None
    max_body_bytes: int = 0
    strip_prefixes: list[str] | None = None
    rewrite: Rewrite | None = None
    add_prefix: str = ""
    request_headers: dict[str, str] | None = None
    response_headers: dict[str, str] | None = None
    hsts: Hsts | None = None
    compress: bool = False
    error_page: list[ErrorPage] | None = None

    def __hash__(self) -> int:
        """Routes are dictionary keys."""
        return hash(msgspec.msgpack.encode(self, order="deterministic"))

    @property
    def may_restrict(self) -> bool:
        """Whether it controls who has access, or names middleware that might."""
        return bool(self.use or self.allow or self.basic_auth or self.forward_auth)


REFUSE_ALL = Middleware(
    allow=["0.0.0.0/32"], maintenance=Maintenance(body="This route is blocked.")
)
"""Holds the place of a route that could not be imported. It has only settings that every version with middleware enforces."""


def plain_name(reference: str) -> str:
    """Return a middleware's name without Traefik's provider, such as `@file`."""
    return reference.partition("@")[0].lower()
