"""Translate Traefik and Fabio tags into routes. Pure.

Only tags whose meaning is known are accepted. Any other one raises TagError, because it may be what protects the service.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from nomadpy.models.network.ingress import FABIO_PREFIX, MAX_PREFIXES, TRAEFIK_PREFIX, Route
from nomadpy.server.ingress.traefik_rules import TagError, checked_prefix, prefixes_of

_PLAIN, _SECURE = frozenset(("web", "http")), frozenset(("websecure", "https"))
"""The conventional names of Traefik's public entry points. Any other one may be internal."""
_ROUTER_KEYS = re.compile(
    r"rule|entrypoints|middlewares|service|tls|tls\.certresolver|tls\.domains\[\d+\]\.(main|sans)"
)
_IGNORED = ("traefik.enable", "traefik.port")
"""Traefik 2 and later ignore `traefik.port`."""

_Settings = dict[str, str]


def fabio_routes(tags: list[str]) -> list[Route]:
    """Return the routes of `urlprefix-` tags, which serve plain HTTP. Raises TagError."""
    found = []
    for tag in tags:
        if not tag.startswith(FABIO_PREFIX):
            continue
        target, *options = tag.removeprefix(FABIO_PREFIX).split() or [""]
        host, slash, path = target.partition("/")
        if not target:
            raise TagError(f'the tag "{FABIO_PREFIX}" has no host or path')
        route = Route(source="fabio", prefixes=(checked_prefix(host, slash + path),))
        for option in options:
            if option.rstrip("/") == f"strip=/{path}".rstrip("/"):
                route = replace(route, strip_path=True)
            elif option != "proto=http":
                raise TagError(f'the option "{option.partition("=")[0][:40]}" is not supported')
        found.append(route)
    return _merged(found)


def traefik_routes(tags: list[str]) -> list[Route]:
    """Return the routes of `traefik.` tags; none without `traefik.enable=true`. Raises TagError."""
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
    if not parts["routers"]:
        raise TagError("no router has a rule; add traefik.http.routers.NAME.rule")
    if len(parts["services"]) > 1:
        raise TagError("the tags define more than one Traefik service")
    base = Route(source="traefik")
    for name, settings in parts["services"].items():
        base = _with_service(base, name, settings)
    found: list[Route] = []
    for name, settings in parts["routers"].items():
        target = settings.get("service", "").lower()
        if target and target not in parts["services"]:
            raise _unsupported(f"traefik.http.routers.{name}.service")
        found.append(_router(base, name, settings, parts["middlewares"]))
        _check_size(found)
    return _merged(found)


def _with_service(route: Route, name: str, settings: _Settings) -> Route:
    for key, value in settings.items():
        match key.removeprefix("loadbalancer."), value.lower():
            case ("sticky" | "sticky.cookie", "true"):
                route = replace(route, sticky=True)
            case ("server.scheme", "h2c"):
                route = replace(route, http2=True)
            case ("server.scheme", "http") | ("passhostheader", "true"):
                pass
            case _:
                raise _unsupported(f"traefik.http.services.{name}.{key}")
    return route


def _router(
    base: Route, name: str, settings: _Settings, middlewares: dict[str, _Settings]
) -> Route:
    for key in settings:
        if not _ROUTER_KEYS.fullmatch(key):
            raise _unsupported(f"traefik.http.routers.{name}.{key}")
    if not settings.get("rule"):
        raise TagError(f'the router "{name[:60]}" has no rule; add one with Host or PathPrefix')
    entries = _listed(settings.get("entrypoints", "").lower())
    for entry in entries:
        if entry not in _PLAIN | _SECURE:
            raise TagError(f'the entry point "{entry[:40]}" is not web, websecure, http or https')
    tls = settings.get("tls", "false").lower() != "false" or any("tls." in key for key in settings)
    route = replace(
        base,
        prefixes=tuple(prefixes_of(settings["rule"])),
        redirect=tls or (bool(entries) and _PLAIN.isdisjoint(entries)),
    )
    for used in _listed(settings.get("middlewares", "").lower()):
        route = _with_middleware(route, used, middlewares.get(used, {}))
    secure = route.redirect or not _SECURE.isdisjoint(entries)
    if route.redirect and "*" in route.hosts:
        raise TagError("a router with TLS needs a Host matcher, to have a certificate issued")
    return replace(route, certificate="" if secure else None)


def _with_middleware(route: Route, name: str, settings: _Settings) -> Route:
    keys = settings.keys() - {"redirectscheme.permanent"}
    if keys == {"redirectscheme.scheme"} and settings["redirectscheme.scheme"] == "https":
        return replace(route, redirect=True)
    if keys == {"stripprefix.prefixes"}:
        stripped = {path.strip("/") for path in _listed(settings["stripprefix.prefixes"])}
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


def _listed(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]


def _unsupported(key: str) -> TagError:
    return TagError(f'the tag "{key[:120]}" is not supported')
