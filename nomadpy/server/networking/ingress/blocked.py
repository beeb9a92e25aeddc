"""Work out which requests a blocked route would have matched, so that no other route serves them. Pure."""

import re
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from nomadpy.models.network.ingress import ANY_HOST, FABIO_PREFIX, MAX_PREFIXES, Route
from nomadpy.server.networking.ingress.traefik_rules import (
    TagError,
    enclosing_prefix,
    enclosing_prefixes,
    prefixes_of,
)
from nomadpy.state.claim_index import wildcard

BLOCKED_SERVICE = "_blocked"
"""Stands for a namespace's blocked routes in the nodes' table. No routed service can have this name."""
_ROUTER_TAG = re.compile(r"traefik\.http\.routers\.([^.]+)\.(.+)")
_HARMLESS_KEY = re.compile(r"rule|entrypoints|service|priority|tls(\.certresolver|\.domains.*)?")
_VERSION_1_PROTECTION = re.compile(r"traefik\.([^.]+\.)?frontend\.(auth|whitelist)")


class BlockedPrefix(NamedTuple):
    """Requests that a blocked route would have matched.

    prefix: as in Route, except that ANY_HOST stands for every host. may_restrict: whether the route may have controlled access.
    is_estimate: whether it matched only some of these requests, and nobody knows which.
    """

    prefix: str
    may_restrict: bool = False
    is_estimate: bool = False

    def overrides(self, public_prefix: str) -> bool:
        """Whether a public route to the same application must close, because the blocked one may have outranked it."""
        [prefix] = on_hosts(self.prefix, [public_prefix.partition("/")[0]])
        matches = public_prefix.startswith(prefix) if self.is_estimate else public_prefix == prefix
        return self.may_restrict and matches


def on_hosts(prefix: str, hosts: Iterable[str]) -> list[str]:
    """Return the prefix itself or, if it has no host, its path on each of these hosts."""
    host, _, path = prefix.partition("/")
    return [f"{name}/{path}" for name in hosts] if host == ANY_HOST else [prefix]


def tagged_prefixes(dialect: str, tags: Sequence[str]) -> list[BlockedPrefix]:
    """Return at least the requests that Traefik or Fabio would route by these tags, whatever they contain."""
    prefixes: dict[BlockedPrefix, None] = {}
    for blocked in _traefik_prefixes(tags) if dialect == "traefik" else _fabio_prefixes(tags):
        prefixes[blocked] = None
        if len(prefixes) > MAX_PREFIXES:
            return [BlockedPrefix(f"{ANY_HOST}/", may_restrict=True, is_estimate=True)]
    return list(prefixes)


def _traefik_prefixes(tags: Sequence[str]) -> Iterable[BlockedPrefix]:
    routers: dict[str, dict[str, str]] = {}
    for key, _, value in (tag.partition("=") for tag in tags):
        if match := _ROUTER_TAG.fullmatch(key.strip().lower()):
            routers.setdefault(match[1], {})[match[2]] = value.strip()
        elif _VERSION_1_PROTECTION.match(key.lower()):
            yield BlockedPrefix(f"{ANY_HOST}/", may_restrict=True, is_estimate=True)
    for router in routers.values():
        rule, may_restrict = router.get("rule", ""), not all(map(_HARMLESS_KEY.fullmatch, router))
        try:
            prefixes, is_estimate = prefixes_of(rule, exact_paths=True), "priority" in router
        except TagError:
            prefixes, is_estimate = enclosing_prefixes(rule), True
        yield from (BlockedPrefix(prefix, may_restrict, is_estimate) for prefix in prefixes)


def _fabio_prefixes(tags: Sequence[str]) -> Iterable[BlockedPrefix]:
    for tag in tags:
        if tag.startswith(FABIO_PREFIX) and "proto=tcp" not in tag:
            target, *options = tag.removeprefix(FABIO_PREFIX).split() or [""]
            host, _, path = target.partition("/")
            prefix = enclosing_prefix(host.partition(":")[0], f"/{path}")
            may_restrict = any(word.startswith(("auth=", "allow=", "deny=")) for word in options)
            yield BlockedPrefix(prefix, may_restrict, prefix.partition("/")[2] != path)


class ServedPrefixes:
    """Finds the prefix that gets a request, as the nodes do."""

    def __init__(self, prefixes: Iterable[str]) -> None:
        self._prefixes = set(prefixes)
        self._hosts = {prefix.partition("/")[0] for prefix in self._prefixes}

    def fallback(self, prefix: str) -> str:
        """Return the less specific prefix that gets the requests of a missing one, or ""."""
        if prefix in self._prefixes:
            return ""
        host, _, path = prefix.partition("/")
        site = next((name for name in (host, wildcard(host)) if name in self._hosts), ANY_HOST)
        candidates = (f"{site}/{path[:length]}" for length in range(len(path), -1, -1))
        return next((shorter for shorter in candidates if shorter in self._prefixes), "")


def refusing_routes(routes: Sequence[Route], proxied_hosts: Collection[str]) -> list[Route]:
    """Return closed routes for the requests of blocked ones that another route of their namespace would get.

    A blocked route has no claim to its host name, so it never takes requests from another namespace.
    """
    blocked = [route for route in routes if route.problem]
    if not blocked:
        return []
    working = [route for route in routes if not route.problem]
    owners = {prefix: route.namespace for route in working for prefix in route.prefixes}
    served = ServedPrefixes([*owners, *(f"{host.lower()}/" for host in proxied_hosts)])
    job_hosts: dict[tuple[str, str], list[str]] = {}
    for route in working:
        for job in route.jobs:
            job_hosts.setdefault((route.namespace, job), []).extend(route.hosts)
    closed: dict[str, set[str]] = {}
    for route in blocked:
        hosts = {ANY_HOST}.union(*(job_hosts.get((route.namespace, job), ()) for job in route.jobs))
        for prefix in (placed for entry in route.prefixes for placed in on_hosts(entry, hosts)):
            if owners.get(served.fallback(prefix)) == route.namespace:
                closed.setdefault(route.namespace, set()).add(prefix)
    return [
        Route(
            namespace=namespace,
            service=BLOCKED_SERVICE,
            source="closed",
            prefixes=tuple(sorted(prefixes)),
            is_closed=True,
        )
        for namespace, prefixes in sorted(closed.items())
    ]
