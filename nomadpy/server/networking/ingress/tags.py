"""Translate Traefik and Fabio tags into routes. Pure.

Only tags whose meaning is known are accepted. Any other one raises TagError, because it may be what protects the service.
"""

import re
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.models.network.ingress import (
    FABIO_PREFIX,
    LONGEST_TIMEOUT_S,
    MAX_PREFIXES,
    TRAEFIK_PREFIX,
    Route,
)
from nomadpy.models.network.middleware import Middleware
from nomadpy.server.networking.ingress.traefik_middleware import listed, service_at, translate
from nomadpy.server.networking.ingress.traefik_rules import TagError, checked_prefix, prefixes_of

NO_ACME = (
    "without ACME its certificate comes from the cluster's CA, which browsers do not trust. To use Let's Encrypt, run "
    "`nomadpy cluster set acme.accept_terms=true acme.email=ADDRESS`"
)
_PLAIN, _SECURE = frozenset(("web", "http")), frozenset(("websecure", "https"))
"""The conventional names of Traefik's public entry points. Any other one may be internal."""
_ROUTER_KEYS = re.compile(
    r"rule|entrypoints|middlewares|service|tls|tls\.certresolver|tls\.domains\[\d+\]\.(main|sans)"
)
_IGNORED = ("traefik.enable", "traefik.port")
"""Traefik 2 and later ignore `traefik.port`."""
_IGNORED_TAGS = re.compile(
    r"traefik\.(tcp\.|udp\.|frontend\.headers\.|docker\.network=|http\.services\.[^.=]+\.loadbalancer\.(sticky$|serverstransport=))",
    re.IGNORECASE,
)

_Settings = dict[str, str]


def fabio_routes(tags: list[str]) -> list[Route]:
    """Return the routes of `urlprefix-` tags, which serve plain HTTP. Raises TagError."""
    routes = []
    for tag in tags:
        if not tag.startswith(FABIO_PREFIX):
            continue
        target, *options = tag.removeprefix(FABIO_PREFIX).split() or [""]
        host, slash, path = target.partition("/")
        if not target:
            raise TagError(f'the tag "{FABIO_PREFIX}" has no host or path')
        route = Route(
            source="fabio",
            prefixes=(checked_prefix(host, slash + path),),
            timeout_s=LONGEST_TIMEOUT_S,
        )
        for option in options:
            if option.rstrip("/") == f"strip=/{path}".rstrip("/"):
                route = replace(route, strip_path=True)
            elif option != "proto=http":
                raise TagError(f'the option "{option.partition("=")[0][:40]}" is not supported')
        routes.append(route)
    return _merged(routes)


class TraefikContext(NamedTuple):
    """What the full translation needs besides the tags.

    ports: the values of `server.port` that mean the service's own port. auth_service: see `translate`.
    """

    default_rule: str = ""
    ports: tuple[str, ...] = ()
    auth_service: Callable[[str, str], str] = service_at
    service: str = ""


def traefik_routes(tags: list[str], context: TraefikContext | None = None) -> list[Route]:
    """Return the routes of `traefik.` tags; none without `traefik.enable=true`. Raises TagError.

    Without a context, only the tags that every supported version of the servers and clients can route are accepted.
    """
    try:
        return _traefik_routes(tags, None)
    except TagError:
        if context is None:
            raise
    if any(tag.startswith(("traefik.tcp.", "traefik.udp.")) for tag in tags):
        # Traefik creates no default router for such a service.
        context = context._replace(default_rule="")
    return _traefik_routes([tag for tag in tags if not is_ignored(tag)], context)


def is_ignored(tag: str) -> bool:
    """Return whether a Traefik tag has no effect here, and cannot be what protects an HTTP route."""
    return bool(_IGNORED_TAGS.match(tag))


def _traefik_routes(tags: list[str], context: TraefikContext | None) -> list[Route]:
    pairs = (tag.partition("=") for tag in tags if tag.startswith(TRAEFIK_PREFIX))
    labels = {key.strip().lower(): value.strip() for key, _, value in pairs}
    if labels.get("traefik.enable", "").lower() != "true":
        return []
    parts: dict[str, dict[str, _Settings]] = {"routers": {}, "services": {}, "middlewares": {}}
    for key, value in labels.items():
        words = key.split(".", 4)
        if len(words) == 5 and words[1] == "http" and words[2] in parts:
            parts[words[2]].setdefault(words[3], {})[words[4]] = value
        elif key not in _IGNORED:
            raise _unsupported(key)
    if not parts["routers"] and not (context and context.default_rule):
        raise TagError("no router has a rule; add traefik.http.routers.NAME.rule")
    if len(parts["services"]) > 1:
        raise TagError("the tags define more than one Traefik service")
    base = Route(source="traefik", timeout_s=LONGEST_TIMEOUT_S)
    for name, settings in parts["services"].items():
        base = _with_service(base, name, settings, context)
    routes: list[Route] = []
    routers = parts["routers"] or {"default": {}}
    for name, settings in routers.items():
        target = settings.get("service", "").lower()
        if target and target not in (parts["services"] or [context and context.service.lower()]):
            raise _unsupported(f"traefik.http.routers.{name}.service")
        routes.append(_router(base, name, settings, parts["middlewares"], context))
        _check_size(routes)
    if context is not None:
        _check_precedence(routes, list(routers.values()))
        routes = _without_plain_twins(routes, list(routers.values()))
    return _merged(routes)


def _with_service(
    route: Route, name: str, settings: _Settings, context: TraefikContext | None
) -> Route:
    for key, value in settings.items():
        match key.removeprefix("loadbalancer."), value.lower():
            case ("sticky" | "sticky.cookie", "true"):
                route = replace(route, sticky=True)
            case ("server.scheme", "h2c"):
                route = replace(route, http2=True)
            case ("server.scheme", "https") if context:
                route = replace(route, https=True)
            case ("server.port", _) if context and value in context.ports:
                pass
            case ("server.scheme", "http") | ("passhostheader", "true"):
                pass
            case _:
                raise _unsupported(f"traefik.http.services.{name}.{key}")
    return route


def _router(
    base: Route,
    name: str,
    settings: _Settings,
    middlewares: dict[str, _Settings],
    context: TraefikContext | None,
) -> Route:
    for key, value in settings.items():
        is_priority = context and key == "priority" and re.fullmatch(r"-?[0-9]{1,19}", value)
        if not (is_priority or _ROUTER_KEYS.fullmatch(key)):
            raise _unsupported(f"traefik.http.routers.{name}.{key}")
    rule = settings.get("rule") or (context.default_rule if context else "")
    if not rule:
        raise TagError(
            f'the router "{name[:60]}" has no rule; add one, or set traefik_default_rule in the namespace\'s meta'
        )
    entries = listed(settings.get("entrypoints", "").lower())
    for entry in entries:
        if entry not in _PLAIN | _SECURE:
            raise TagError(f'the entry point "{entry[:40]}" is not web, websecure, http or https')
    route = replace(
        base,
        prefixes=tuple(prefixes_of(rule, exact_paths=context is not None)),
        redirect=_is_https_only(settings),
    )
    names = listed(settings.get("middlewares", "").lower())
    if context is None:
        for used in names:
            route = _with_middleware(route, used, middlewares.get(used, {}))
    else:
        blocks = translate(names, middlewares, context.auth_service)
        others = tuple(block for block in blocks if block != Middleware(redirect_https=True))
        route = replace(
            route, middleware=others, redirect=route.redirect or len(others) < len(blocks)
        )
    secure = route.redirect or not _SECURE.isdisjoint(entries)
    if route.redirect and "*" in route.hosts:
        raise TagError("a router with TLS needs a Host matcher, to have a certificate issued")
    return replace(route, certificate="" if secure else None)


def _is_https_only(router: _Settings) -> bool:
    entries = listed(router.get("entrypoints", "").lower())
    tls = router.get("tls", "false").lower() != "false" or any("tls." in key for key in router)
    return tls or (bool(entries) and _PLAIN.isdisjoint(entries))


def _check_precedence(routes: list[Route], routers: list[_Settings]) -> None:
    """The most specific route wins here. Raise TagError if the tags rely on another order."""
    ranked = [
        (
            prefix,
            route,
            int(router.get("priority", 0)) or len(router.get("rule", "")),
            "priority" in router,
        )
        for route, router in zip(routes, routers, strict=True)
        for prefix in route.prefixes
    ]
    for prefix, route, priority, is_explicit in ranked:
        for longer, other, other_priority, other_is_explicit in ranked:
            if (
                priority > other_priority
                and (is_explicit or other_is_explicit or route.is_restricted)
                and longer != prefix
                and longer.startswith(prefix)
                and route.middleware != other.middleware
            ):
                raise TagError(
                    f"the router of {prefix} outranks a more specific one; give that one a higher priority"
                )


def _without_plain_twins(routes: list[Route], routers: list[_Settings]) -> list[Route]:
    """Where the HTTP and HTTPS routers of a prefix differ in middleware, keep the HTTPS one, which redirects plain HTTP."""
    pairs = list(zip(routes, map(_is_https_only, routers), strict=True))
    secure = {
        prefix: route.middleware
        for route, is_https in pairs
        if is_https
        for prefix in route.prefixes
    }
    kept = []
    for (route, is_https), router in zip(pairs, routers, strict=True):
        may_serve_https = is_https or not _SECURE.isdisjoint(
            listed(router.get("entrypoints", "").lower())
        )
        prefixes = (
            prefix
            for prefix in route.prefixes
            if may_serve_https or secure.get(prefix, route.middleware) == route.middleware
        )
        kept.append(replace(route, prefixes=tuple(prefixes)))
    return kept


def _with_middleware(route: Route, name: str, settings: _Settings) -> Route:
    keys = settings.keys() - {"redirectscheme.permanent"}
    if keys == {"redirectscheme.scheme"} and settings["redirectscheme.scheme"] == "https":
        return replace(route, redirect=True)
    if keys == {"stripprefix.prefixes"}:
        stripped = {path.strip("/") for path in listed(settings["stripprefix.prefixes"])}
        if stripped == {prefix.partition("/")[2].strip("/") for prefix in route.prefixes}:
            return replace(route, strip_path=True)
    raise TagError(f'the middleware "{name[:60]}" is not supported')


def _merged(routes: list[Route]) -> list[Route]:
    """Join the HTTP and HTTPS routers of a prefix, then group the prefixes that have the same settings."""
    _check_size(routes)
    by_prefix: dict[str, Route] = {}
    for route in routes:
        for prefix in route.prefixes:
            known = by_prefix.get(prefix, route)
            if known.middleware != route.middleware:
                raise TagError(f"two routers of {prefix} have different middleware")
            # A router that only redirects needs no middleware that changes the path.
            if known.strip_path != route.strip_path and not (known.redirect and route.redirect):
                raise TagError(f"the tags disagree on whether to strip the path of {prefix}")
            by_prefix[prefix] = replace(
                route,
                prefixes=(),
                strip_path=known.strip_path or route.strip_path,
                redirect=known.redirect and route.redirect,
                certificate=route.certificate if known.certificate is None else known.certificate,
            )
    grouped: dict[Route, list[str]] = {}
    for prefix, route in by_prefix.items():
        grouped.setdefault(route, []).append(prefix)
    return [replace(route, prefixes=tuple(prefixes)) for route, prefixes in grouped.items()]


def _check_size(routes: list[Route]) -> None:
    if sum(len(route.prefixes) for route in routes) > MAX_PREFIXES:
        raise TagError(f"the tags have more than {MAX_PREFIXES} combinations of host and path")


def _unsupported(key: str) -> TagError:
    return TagError(f'the tag "{key[:120]}" is not supported')
