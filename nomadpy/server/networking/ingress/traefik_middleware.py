"""Translate Traefik's middleware settings. Pure. A setting that no translator reads is an error."""

import re
from collections.abc import Callable, Mapping

from nomadpy.hcl.durations import parse_duration
from nomadpy.models.network.middleware import (
    MAX_BLOCKS,
    BasicAuth,
    Cors,
    ForwardAuth,
    Hsts,
    Middleware,
    RateLimit,
    Redirect,
    Rewrite,
    plain_name,
)
from nomadpy.runtime.units import SECOND
from nomadpy.server.networking.ingress.traefik_rules import TagError
lazy from nomadpy.jobspec.validation.middleware import middleware_errors

_FIXED_HEADERS = {
    "framedeny": ("x-frame-options", "DENY"),
    "contenttypenosniff": ("x-content-type-options", "nosniff"),
    "browserxssfilter": ("x-xss-protection", "1; mode=block"),
}
_VALUED_HEADERS = {
    "customframeoptionsvalue": "x-frame-options",
    "custombrowserxssvalue": "x-xss-protection",
    "contentsecuritypolicy": "content-security-policy",
    "contentsecuritypolicyreportonly": "content-security-policy-report-only",
    "referrerpolicy": "referrer-policy",
    "permissionspolicy": "permissions-policy",
    "featurepolicy": "feature-policy",
}


def listed(text: str) -> list[str]:
    """Split a comma-separated value."""
    return [part.strip() for part in text.split(",") if part.strip()]


def service_at(host: str, _port: str) -> str:
    """Return the service that a forward auth address names. Raises TagError."""
    match = re.fullmatch(r"([\w-]+)(?:\.service\.(?:consul|nomad))?", host)
    if match is None or host == "localhost":
        raise TagError(
            "its address must name a service in the namespace, as in http://SERVICE/PATH"
        )
    return match[1]


def translate(
    names: list[str],
    defined: Mapping[str, Mapping[str, str]],
    auth_service: Callable[[str, str], str] = service_at,
) -> list[Middleware]:
    """Return the blocks for a list of names. Those that are not `defined` refer to named middleware. Raises TagError.

    defined: each middleware's settings, by lowercase dotted key. auth_service: maps a host and a port to a service name.
    """
    blocks: list[Middleware] = []
    pending = list(names)
    for _ in range(MAX_BLOCKS + 1):
        if not pending:
            return blocks
        reference = pending.pop(0).lower()
        name = plain_name(reference)
        settings = None if reference.endswith("@file") else defined.get(name)
        if settings is not None and list(settings) == ["chain.middlewares"]:
            pending[:0] = listed(settings["chain.middlewares"])
            continue
        try:
            blocks.append(
                Middleware(use=[name]) if settings is None else _block(settings, auth_service)
            )
            problem = next(middleware_errors(blocks[-1:]), "")
        except TagError as error:
            problem = str(error)
        if problem:
            raise TagError(f'the middleware "{name[:60]}" is not supported: {problem}')
    raise TagError(f"a chain contains itself, or a router has more than {MAX_BLOCKS} middlewares")


class _Options:
    """One middleware's settings. Reading one removes it from `unread`."""

    def __init__(self, unread: dict[str, str]) -> None:
        self.unread = unread

    def text(self, key: str) -> str:
        return self.unread.pop(key, "")

    def texts(self, key: str) -> list[str] | None:
        return listed(self.text(key)) or None

    def flag(self, key: str) -> bool:
        value = self.text(key).lower()
        if value not in ("", "true", "false"):
            raise TagError(f"{key} must be true or false")
        return value == "true"

    def number(self, key: str, digits: int = 9) -> int:
        value = self.text(key) or "0"
        if not re.fullmatch(f"[0-9]{{1,{digits}}}", value):
            raise TagError(f"{key} must be a number of up to {digits} digits")
        return int(value)

    def mapping(self, key: str) -> dict[str, str]:
        names = [name for name in self.unread if name.startswith(f"{key}.")]
        return {name.removeprefix(f"{key}."): self.text(name) for name in names}

    def skip(self, *keys: str) -> None:
        for key in keys:
            self.text(key)


def _block(settings: Mapping[str, str], auth_service: Callable[[str, str], str]) -> Middleware:
    kinds = sorted({key.partition(".")[0] for key in settings})
    if len(kinds) != 1:
        raise TagError("it must have exactly one type")
    kind = kinds[0]
    options = _Options({key.partition(".")[2]: value for key, value in settings.items()})
    if kind == "forwardauth":
        block = _forward_auth(options, auth_service)
    elif kind in _TRANSLATORS:
        block = _TRANSLATORS[kind](options)
    else:
        raise TagError(f'the type "{kind[:40]}" has no equivalent')
    if "" in options.unread:
        raise TagError(f'"{kind}" needs options, each with a name and a value')
    if options.unread:
        raise TagError(f'the option "{kind}.{min(options.unread)[:60]}" has no equivalent')
    return block


def _forward_auth(options: _Options, auth_service: Callable[[str, str], str]) -> Middleware:
    address = re.fullmatch(r"http://([^/:?@]+)(?::([^/?@]+))?([/?].*)?", options.text("address"))
    if address is None:
        raise TagError("its address must look like http://SERVICE/PATH")
    # Which forwarded headers are trusted is a setting of the node.
    options.skip("trustforwardheader", "maxresponsebodysize", "preservelocationheader")
    return Middleware(
        forward_auth=ForwardAuth(
            service=auth_service(address[1], address[2] or "80"),
            path="/" + (address[3] or "").removeprefix("/"),
            request_headers=options.texts("authrequestheaders"),
            response_headers=options.texts("authresponseheaders"),
            response_cookies=options.texts("addauthcookiestoresponse"),
        )
    )


def _basic_auth(options: _Options) -> Middleware:
    return Middleware(
        basic_auth=BasicAuth(
            users=options.texts("users"),
            realm=options.text("realm") or "traefik",
            user_header=options.text("headerfield"),
            keep_header=not options.flag("removeheader"),
        )
    )


def _allow_list(options: _Options) -> Middleware:
    return Middleware(allow=options.texts("sourcerange") or [])


def _rate_limit(options: _Options) -> Middleware:
    period = options.text("period") or "1"
    try:
        period_ns = parse_duration(f"{period}s" if period.isdecimal() else period)
    except ValueError:
        raise TagError("period must be a duration such as 1m") from None
    limit = RateLimit(
        requests=options.number("average"), period=period_ns, burst=options.number("burst") or 1
    )
    return Middleware(rate_limit=limit if limit.requests else None)


def _redirect_scheme(options: _Options) -> Middleware:
    options.skip("permanent")
    if options.text("scheme") != "https" or options.text("port") not in ("", "443"):
        raise TagError("it can redirect only to https on port 443")
    return Middleware(redirect_https=True)


def _redirect_regex(options: _Options) -> Middleware:
    regex, replacement = options.text("regex"), options.text("replacement")
    return Middleware(
        redirect=Redirect(regex=regex, replacement=replacement, permanent=options.flag("permanent"))
    )


def _strip_prefix(options: _Options) -> Middleware:
    options.skip("forceslash")
    return Middleware(strip_prefixes=options.texts("prefixes"))


def _compress(options: _Options) -> Middleware:
    options.skip("minresponsebodybytes", "encodings")
    if options.unread.get("excludedcontenttypes") == "text/event-stream":
        options.skip("excludedcontenttypes")
    return Middleware(compress=options.text("").lower() not in ("false", "no", "off"))


def _buffering(options: _Options) -> Middleware:
    options.skip("memrequestbodybytes", "memresponsebodybytes", "maxresponsebodybytes")
    return Middleware(max_body_bytes=options.number("maxrequestbodybytes", 12))


def _headers(options: _Options) -> Middleware:
    request, response = (
        options.mapping("customrequestheaders"),
        options.mapping("customresponseheaders"),
    )
    response.update(header for key, header in _FIXED_HEADERS.items() if options.flag(key))
    response.update(
        (name, value) for key, name in _VALUED_HEADERS.items() if (value := options.text(key))
    )
    if any("${" in value for value in (*request.values(), *response.values())):
        raise TagError("a header has a variable that only the client can resolve")
    hsts = Hsts(
        max_age=options.number("stsseconds") * SECOND,
        include_subdomains=options.flag("stsincludesubdomains"),
        preload=options.flag("stspreload"),
    )
    if options.flag("forcestsheader") and hsts.max_age:
        response["strict-transport-security"] = hsts.header
    options.skip("addvaryheader", "sslproxyheaders.x-forwarded-proto", "hostsproxyheaders")
    cors = Cors(
        origins=options.texts("accesscontrolalloworiginlist"),
        methods=options.texts("accesscontrolallowmethods"),
        headers=options.texts("accesscontrolallowheaders"),
        expose_headers=options.texts("accesscontrolexposeheaders"),
        credentials=options.flag("accesscontrolallowcredentials"),
        max_age=options.number("accesscontrolmaxage") * SECOND or None,
    )
    return Middleware(
        redirect_https=options.flag("sslredirect"),
        cors=None if cors == Cors() else cors,
        request_headers=request or None,
        response_headers=response or None,
        hsts=hsts if hsts.max_age else None,
    )


_TRANSLATORS: dict[str, Callable[[_Options], Middleware]] = {
    "addprefix": lambda options: Middleware(add_prefix=options.text("prefix")),
    "basicauth": _basic_auth,
    "buffering": _buffering,
    "compress": _compress,
    "headers": _headers,
    "ipallowlist": _allow_list,
    "ipwhitelist": _allow_list,
    "ratelimit": _rate_limit,
    "redirectregex": _redirect_regex,
    "redirectscheme": _redirect_scheme,
    "replacepath": lambda options: Middleware(
        rewrite=Rewrite(regex="^.*", replacement=options.text("path"))
    ),
    "replacepathregex": lambda options: Middleware(
        rewrite=Rewrite(regex=options.text("regex"), replacement=options.text("replacement"))
    ),
    "stripprefix": _strip_prefix,
}
