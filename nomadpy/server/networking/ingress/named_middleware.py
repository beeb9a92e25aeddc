"""Complete routes with what their middleware refers to: named middleware, password hashes and auth services.

The first two are variables, so they are encrypted, and covered by ACLs and quotas. A route that cannot be completed is closed
rather than dropped, because a route with a shorter prefix would then get its requests.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from nomadpy.models.access.variable import Items
from nomadpy.models.network.ingress import Route
from nomadpy.models.network.middleware import (
    DEFINITION_ITEM,
    DEFINITIONS,
    MAX_BLOCKS,
    NAME,
    REFUSE_ALL,
    Middleware,
    plain_name,
)
from nomadpy.models.nodes.proxy import ProxiedInstance
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import ConfigError, CorruptionError
from nomadpy.server.networking.ingress.route_table import MAX_WATCHED, auth_instances
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
lazy from nomadpy.jobspec.validation.middleware import middleware_errors, user_errors

MAX_BCRYPT_ROUNDS = 16 * 1024
"""Per namespace. HAProxy computes every hash whenever it reloads, and this takes about a second."""


class _UnusableError(Exception):
    pass


class Resolved(NamedTuple):
    """problem: why the route is blocked or closed. names: the named middleware that it uses."""

    route: Route
    problem: str
    names: list[str]


def missing_variable(path: str, namespace: str) -> str:
    """Return the error for a variable that a route needs."""
    if path.startswith(DEFINITIONS):
        return f'middleware "{path.removeprefix(DEFINITIONS)}" is not defined; add it with `nomadpy ingress middleware apply`'
    return f'variable "{path}" does not exist; add it with `nomadpy var set -namespace {namespace} {path} USER=HASH`'


def definition_error(path: str, items: Items) -> str:
    """Return why a variable cannot be written where named middleware is stored, or ""."""
    if not path.startswith(DEFINITIONS):
        return ""
    if not NAME.fullmatch(path.removeprefix(DEFINITIONS)):
        return "a middleware's name must be up to 100 lowercase letters, digits, hyphens or underscores"
    try:
        _check(_decode(path, items))
    except _UnusableError as error:
        return str(error)
    return ""


class Resolver:
    """Resolves the routes of one snapshot."""

    def __init__(self, reads: Reads, keyring: Keyring) -> None:
        self._reads = reads
        self._keyring = keyring
        self._variables: dict[tuple[str, str], Items] = {}
        self._services: dict[tuple[str, str], tuple[ProxiedInstance, ...]] = {}
        self._user_lists: dict[str, set[tuple[str, ...]]] = {}

    def resolve(self, route: Route) -> Resolved:
        """Return a route as nodes need it."""
        names: list[str] = []
        if route.problem or not route.middleware:
            return Resolved(route, route.problem, names)
        try:
            blocks = tuple(self._expand(route.namespace, route.middleware, names))
            _check(list(blocks))
            self._count_hashes(route.namespace, blocks)
        except _UnusableError as error:
            closed = replace(route, middleware=(), instances=(), is_closed=True)
            return Resolved(closed, str(error), sorted(set(names)))
        services = sorted({block.forward_auth.service for block in blocks if block.forward_auth})
        auth = tuple((name, self._instances(route.namespace, name)) for name in services)
        return Resolved(
            replace(route, middleware=blocks, auth_instances=auth), "", sorted(set(names))
        )

    def watched(self) -> list[Key]:
        """Return the state that the resolved routes depend on."""
        keys: list[Key] = [("table", "variables", key) for key in self._variables]
        keys += [("by", "services", "name", key) for key in self._services]
        return keys if len(keys) <= MAX_WATCHED else [("table", "variables"), ("table", "services")]

    def _expand(
        self, namespace: str, blocks: Iterable[Middleware], names: list[str]
    ) -> Iterator[Middleware]:
        for block in blocks:
            if block == REFUSE_ALL:
                raise _UnusableError(
                    "it could not be imported, so it refuses every request; deploy the files again to see why"
                )
            for name in map(plain_name, block.use or ()):
                names.append(name)
                if len(names) > MAX_BLOCKS:
                    raise _UnusableError(
                        f'middleware "{name}" uses itself, or the route uses more than {MAX_BLOCKS} names'
                    )
                path = DEFINITIONS + name
                yield from self._expand(
                    namespace, _decode(path, self._items(namespace, path)), names
                )
            auth = block.basic_auth
            if auth and auth.variable:
                items = sorted(self._items(namespace, auth.variable).items())
                users = [f"{user}:{hash_.strip()}" for user, hash_ in items]
                _check_users(auth.variable, users)
                auth = replace(auth, variable="", users=[*users, *(auth.users or ())])
            if (inline := replace(block, use=None, basic_auth=auth)) != Middleware():
                yield inline

    def _items(self, namespace: str, path: str) -> Items:
        if items := self._variables.setdefault((namespace, path), {}):
            return items
        variable = self._reads.variable(namespace, path)
        root = self._reads.root_key(variable.sealed.key_id) if variable else None
        if variable is None or root is None:
            raise _UnusableError(missing_variable(path, namespace))
        try:
            items.update(
                self._keyring.decrypt(self._keyring.open(root), namespace, path, variable.sealed)
            )
        except (ConfigError, CorruptionError) as error:
            raise _UnusableError(f'cannot decrypt variable "{path}": {error.message}') from error
        return items

    def _instances(self, namespace: str, name: str) -> tuple[ProxiedInstance, ...]:
        if (namespace, name) not in self._services:
            self._services[namespace, name] = auth_instances(self._reads, namespace, name)
        return self._services[namespace, name]

    def _count_hashes(self, namespace: str, blocks: Iterable[Middleware]) -> None:
        lists = {tuple(block.basic_auth.users or ()) for block in blocks if block.basic_auth}
        lists |= self._user_lists.get(namespace, set())
        rounds = sum(
            2 ** int(user.split("$")[2]) for users in lists for user in users if ":$2" in user
        )
        if rounds > MAX_BCRYPT_ROUNDS:
            raise _UnusableError(
                "the namespace has too many bcrypt hashes: the limit is 512 at cost 5, or 16 at cost 10. "
                "Lower the cost, or use forward auth"
            )
        self._user_lists[namespace] = lists


def _decode(path: str, items: Items) -> list[Middleware]:
    try:
        return msgspec.json.decode(items.get(DEFINITION_ITEM, ""), type=list[Middleware])
    except msgspec.DecodeError as error:
        raise _UnusableError(
            f'"{path}" is not a middleware definition ({error}); write it with `nomadpy ingress middleware apply`'
        ) from error


def _check(blocks: list[Middleware]) -> None:
    if error := next(middleware_errors(blocks), ""):
        raise _UnusableError(error)


def _check_users(path: str, users: list[str]) -> None:
    if error := next(user_errors(users, path), ""):
        raise _UnusableError(error)
