"""Choose the server to which a context connects.

Each new connection first queries the agent's servers and leader, without the token. The choice is therefore made before a
request is sent, and no write has to be repeated. The server that worked is tried first from then on, so only one command
waits for a host that has stopped responding.
"""

import contextlib
import http.client
import json
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from urllib.parse import parse_qs

from nomadpy.api_client import contexts, known_servers
from nomadpy.api_client.connection_settings import CONNECT_S, Settings
from nomadpy.api_client.errors import CliError, SSHLoginError
from nomadpy.api_client.known_servers import KnownServers
lazy from nomadpy.api_client.server_routes import routes_to

ATTEMPT_S = 3.0
"""The timeout of each step of a connection attempt, when there are other servers to try."""
_CLUSTER_PATHS = (
    "/v1/agent/members",
    "/v1/agent/force-leave",
    "/v1/agent/fault",
    "/v1/client/allocation/",
    "/v1/client/fs/",
)

Dial = Callable[[Settings, float], http.client.HTTPConnection]
"""Returns an unopened connection with the given timeout."""

_by_context: dict[tuple[str, ...], Failover] = {}


class Failover:
    """One context's servers, shared by the threads of a process."""

    def __init__(self, known: KnownServers, *, is_saved: bool = False) -> None:
        self.known = known
        self._is_saved = is_saved
        self._lock = threading.Lock()

    @property
    def has_alternatives(self) -> bool:
        """Whether there is more than one server to try."""
        return any(server.address != self.known.home for server in self.known.servers)

    def connect(
        self, home: Settings, dial: Dial, *, pinned: bool = False
    ) -> tuple[http.client.HTTPConnection, Settings]:
        """Connect to a server that has a leader, or else to one that responds, and return the settings that led there.

        With `pinned`, only `home` is tried. If nothing responds, raises the OSError or HTTPException of `home`.
        """
        errors: dict[Settings, Exception] = {}
        responsive: list[Settings] = []
        attempts: Iterable[tuple[Settings, float]] = [(home, CONNECT_S)]
        if self.has_alternatives and not pinned:
            attempts = self._attempts(home, errors, responsive)
        for route, timeout_s in attempts:
            with contextlib.ExitStack() as cleanup:
                connection, is_connected = dial(route, timeout_s), False
                cleanup.callback(connection.close)
                try:
                    connection.connect()
                    is_connected = True
                    reported, has_leader = known_servers.query(connection)
                except (OSError, http.client.HTTPException) as error:
                    errors[route] = error
                    if is_connected and route == home:
                        responsive.append(route)
                    continue
                if route != home and self._is_another_cluster(reported):
                    continue
                if has_leader:
                    self._learn(home, route, reported)
                    cleanup.pop_all()
                    return connection, route
                responsive.append(route)
        if not responsive:
            raise errors[home]
        # An election may end soon, and some requests need no leader.
        route = min(responsive, key=lambda route: route in errors)
        return dial(route, CONNECT_S), route

    def save_as(self, home: Settings) -> None:
        """Keep the servers for a context that has just been saved."""
        self._is_saved = True
        _by_context[_key(home)] = self
        self._save(home)

    def _attempts(
        self, home: Settings, errors: dict[Settings, Exception], responsive: list[Settings]
    ) -> Iterator[tuple[Settings, float]]:
        """Yield routes and their timeouts, given the results so far."""
        for route in self._routes(home):
            # Repeating a failed login costs time, and can get the user banned.
            same_host = (error for tried, error in errors.items() if tried.ssh == route.ssh)
            if failed := next((e for e in same_host if isinstance(e, SSHLoginError)), None):
                errors[route] = failed
            else:
                yield route, ATTEMPT_S
        # The network may only be slow.
        slow = [route for route, error in errors.items() if isinstance(error, TimeoutError)]
        if slow and not responsive:
            yield slow[0], CONNECT_S

    def _routes(self, home: Settings) -> Iterator[Settings]:
        """Yield the route that worked last, `home`, the likeliest route to each other server, and then the rest."""
        known = self.known
        if not known.preferred:
            yield home
        ranked = [
            ((server.address == known.home, rank), route)
            for server in known.servers
            for rank, route in enumerate(routes_to(server, known.region, home))
        ]
        routes: dict[tuple[str, ...], Settings] = {(home.address, home.ssh): home}
        for _, route in sorted(ranked, key=lambda entry: entry[0]):
            routes.setdefault((route.address, route.ssh), route)
        if known.preferred in routes:
            yield routes.pop(known.preferred)
        yield from (route for route in routes.values() if known.preferred or route != home)

    def _is_another_cluster(self, reported: KnownServers) -> bool:
        """Clusters can share a CA, and an address can pass from one to another."""
        before, now = ({s.id for s in known.servers} for known in (self.known, reported))
        return bool(now) and "" not in before | now and before.isdisjoint(now)

    def _learn(self, home: Settings, route: Settings, reported: KnownServers) -> None:
        with self._lock:
            before = self.known
            known = before._replace(preferred=(route.address, route.ssh) if route != home else ())
            if reported.servers:
                known = known._replace(
                    region=reported.region,
                    servers=tuple(sorted(map(before.with_details, reported.servers))),
                    home=before.home if known.preferred else reported.home or before.home,
                )
            self.known = known
            if known.preferred and known.preferred != before.preferred:
                previous = before.preferred or (home.address, home.ssh)
                sys.stderr.write(
                    f'Context "{home.context}": {_describe(previous)} is unavailable. '
                    f"Using {_describe(known.preferred)} instead.\n"
                )
            if known != before:
                self._save(home)

    def _save(self, home: Settings) -> None:
        try:
            if self._is_saved:
                known_servers.save(home.context, _origin(home), self.known)
        except OSError as error:
            if self.has_alternatives:
                sys.stderr.write(
                    f'Warning: Cannot save the servers of context "{home.context}" in {contexts.config_directory()}: '
                    f"{error.strerror}. Later commands may not fail over.\n"
                )


def for_settings(settings: Settings) -> Failover | None:
    """Return a saved context's failover, or None if the caller has replaced its address and so chosen one agent."""
    key = _key(settings)
    if key not in _by_context:
        try:
            saved = contexts.get_context(settings.context).settings()
        except CliError:
            return None
        if _key(saved) != key:
            return None
        known = known_servers.load(settings.context, _origin(settings))
        _by_context.setdefault(key, Failover(known, is_saved=True))
    return _by_context[key]


def is_about_agent(target: str, body: bytes | None) -> bool:
    """Return whether a request concerns the agent that receives it. `node drain -self` must not drain another host."""
    path, _, query = target.partition("?")
    if not path.startswith(("/v1/agent/", "/v1/client/", "/v1/metrics")):
        return False
    if path.startswith(_CLUSTER_PATHS) or parse_qs(query).keys() & {"node_id", "server_id"}:
        return False
    try:
        return not json.loads(body or b"{}").get("NodeID")
    except ValueError, AttributeError, RecursionError:
        return True


def _describe(address_and_ssh: tuple[str, ...]) -> str:
    return " through ".join(filter(None, address_and_ssh))


def _origin(settings: Settings) -> list[str]:
    return [settings.address.rstrip("/"), settings.ssh]


def _key(settings: Settings) -> tuple[str, ...]:
    return (contexts.config_directory(), settings.context, *_origin(settings))
