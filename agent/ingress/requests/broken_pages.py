"""Tell the 4xx responses of pages that used to work from those that every site has. Does no I/O.

A page is broken once its rejections since its last success are too many, and have lasted too long, to be explained by its
own past. Only pages that have worked are remembered, so a scan of missing paths takes no memory.
"""

import collections
import enum
import heapq
import math

from nomadpy.agent.ingress.requests.grouping import client_key
from nomadpy.models.network.request_paths import is_asset, path_group
from nomadpy.models.network.request_summary import PathKey
from nomadpy.models.network.requests import CLIENT_CLOSED, RETENTION_S, LoggedRequest
from nomadpy.runtime.units import SECOND

MAX_PAGES = 4096
MAX_INSTANCES = 4096
REMOVED_AFTER_S = 3600
"""A page that stays broken for this long, while others work, is assumed to have been removed on purpose."""

_IGNORED_STATUSES = frozenset((408, 410, 429, CLIENT_CLOSED))
_CREDENTIAL_STATUSES = frozenset((401, 403, 407))
_ROUTING_STATUSES = frozenset((404, 405))
_MIN_SUCCESSES = 3
_RECENT_SUCCESSES = 50
"""About how many successes a page's averages cover."""
_RECENT_CLIENTS = 8
_INDEPENDENT_CLIENTS = 3
_MIN_REJECTIONS = 5
_MIN_PERSONAL_REJECTIONS = 10
_STREAK_CHANCE = 1e-6
"""How unlikely a streak's length must be, given the page's usual share of that status."""
_MAX_SERVICE_WAIT_S = 15.0
"""The longest wait for a success from a new instance that has not served any page."""


class _Wait(enum.Enum):
    """How long a streak must last: at least `min_s`, and so long that a healthy page has this `chance` of no success."""

    NEW_INSTANCE = (2.0, 1e-2)
    PROVEN_INSTANCE = (10.0, 1e-5)

    def __init__(self, min_s: float, chance: float) -> None:
        self.min_s = min_s
        self.chance = chance


class _Streak:
    """The rejections with one status since the last success."""

    __slots__ = ("clients", "length", "proven_length", "returning_clients", "start_s")

    def __init__(self, start_s: float) -> None:
        self.start_s = start_s
        self.length = 0
        self.proven_length = 0
        """The part that came from instances that have also served the page."""
        self.clients: tuple[str, ...] = ()
        self.returning_clients: tuple[str, ...] = ()
        """The clients for which the page worked before."""


class _Record:
    """How a page, or a whole service, has responded. Instances are numbered in the order in which they appeared."""

    __slots__ = (
        "broken_since_s",
        "clients",
        "last_success_s",
        "mean_gap_s",
        "newest_instance",
        "rejections_per_success",
        "streaks",
        "successes",
    )

    def __init__(self) -> None:
        self.successes = 0
        """Stops at _RECENT_SUCCESSES."""
        self.last_success_s = 0.0
        self.mean_gap_s = 0.0
        self.newest_instance = 0
        self.clients: tuple[str, ...] = ()
        self.rejections_per_success: dict[int, float] = {}
        self.streaks: dict[int, _Streak] = {}
        self.broken_since_s: float | None = None

    def add_success(self, time_s: float, client: str, instance: int) -> None:
        if self.successes and self.broken_since_s is None:
            gap_s = max(time_s - self.last_success_s, 0)
            self.mean_gap_s += (gap_s - self.mean_gap_s) / self.successes
        self.successes = min(self.successes + 1, _RECENT_SUCCESSES)
        self._end_streaks()
        self.last_success_s = time_s
        self.newest_instance = max(self.newest_instance, instance)
        self.clients = _with_client(self.clients, client, _RECENT_CLIENTS)

    def add_rejection(self, time_s: float, client: str, instance: int, status: int) -> _Streak:
        streak = self.streaks.setdefault(status, _Streak(time_s))
        streak.length += 1
        if not self.is_new(instance):
            streak.proven_length += 1
        streak.clients = _with_client(streak.clients, client, _INDEPENDENT_CLIENTS)
        if client in self.clients:
            streak.returning_clients = _with_client(
                streak.returning_clients, client, _INDEPENDENT_CLIENTS
            )
        return streak

    def is_new(self, instance: int) -> bool:
        """Return whether an instance appeared after all those that had a success, as it does in a release."""
        return instance > self.newest_instance

    def is_unusual(self, status: int) -> bool:
        """Return whether a streak is too long for chance, and cannot be the work of one stranger."""
        streak = self.streaks[status]
        has_witness = bool(streak.returning_clients) or len(streak.clients) >= _INDEPENDENT_CLIENTS
        if not has_witness or self.successes < _MIN_SUCCESSES or streak.length < _MIN_REJECTIONS:
            return False
        # One assumed rejection keeps a short history from proving that there never are any.
        odds = self.rejections_per_success.get(status, 0) + 1 / self.successes
        return streak.length * math.log(odds / (1 + odds)) <= math.log(_STREAK_CHANCE)

    def wait_s(self, wait: _Wait) -> float:
        """Return how long a streak must last.

        If successes arrive at random, a gap exceeds k times the mean of n earlier ones with probability (1 + k/n) ** -n.
        """
        gaps = self.successes - 1
        factor = gaps * (math.pow(wait.chance, -1 / gaps) - 1)
        return max(wait.min_s, factor * self.mean_gap_s)

    def _end_streaks(self) -> None:
        """Learn what is usual, but not from new instances, whose rejections alternate with successes during a bad rollout."""
        for status in self.streaks:
            self.rejections_per_success.setdefault(status, 0)
        for status, mean in self.rejections_per_success.items():
            length = self.streaks[status].proven_length if status in self.streaks else 0
            self.rejections_per_success[status] = mean + (length - mean) / self.successes
        self.streaks.clear()
        self.broken_since_s = None


class _Service:
    """A service's pages. `overall` covers all of them, so that a quiet site need not prove each one broken."""

    def __init__(self) -> None:
        self.overall = _Record()
        self.pages: dict[PathKey, _Record] = {}

    def has_expired(self, page: _Record, now_s: float) -> bool:
        if now_s - page.last_success_s > RETENTION_S:
            return True
        if page.broken_since_s is None:
            return False
        other_pages_work = self.overall.last_success_s > page.broken_since_s
        return other_pages_work and now_s - page.broken_since_s > REMOVED_AFTER_S

    def reject(self, page: _Record, request: LoggedRequest, instance: int) -> bool:
        """Count a rejection, and return whether the page is broken."""
        time_s = request.time / SECOND
        rejection = (time_s, client_key(request.client), instance, request.status)
        page.add_rejection(*rejection)
        is_broken = _is_page_broken(page, request, instance)
        if not _may_be_personal(request):
            self.overall.add_rejection(*rejection)
            is_broken = is_broken or self._is_all_broken(request, instance)
        if is_broken and page.broken_since_s is None:
            page.broken_since_s = time_s
        return is_broken

    def _is_all_broken(self, request: LoggedRequest, instance: int) -> bool:
        overall = self.overall
        if not overall.is_new(instance) or not overall.is_unusual(request.status):
            return False
        duration_s = request.time / SECOND - overall.streaks[request.status].start_s
        return duration_s >= min(overall.wait_s(_Wait.NEW_INSTANCE), _MAX_SERVICE_WAIT_S)


class BrokenPages:
    """Follows one node's pages. A page is a method, a host name and a path group."""

    def __init__(self, max_pages: int = MAX_PAGES) -> None:
        self.page_count = 0
        self._max_pages = max_pages
        self._services: dict[tuple[str, str], _Service] = collections.defaultdict(_Service)
        self._instances: collections.OrderedDict[str, int] = collections.OrderedDict()
        self._last_instance = 0

    def observe(self, request: LoggedRequest) -> bool:
        """Take the next request in order of time, and return whether it got a 4xx status from a broken page."""
        group = path_group(request.path)
        if is_asset(group):
            return False
        key = (request.method, request.host, group)
        instance = self._instance_number(request.alloc_id)
        # The ingress's own redirect to HTTPS does not show that a page exists.
        if 200 <= request.status < 400 and request.alloc_id:
            self._add_success(request, key, instance)
        elif 400 <= request.status < 500 and request.status not in _IGNORED_STATUSES:
            return self._add_rejection(request, key, instance)
        return False

    def _add_success(self, request: LoggedRequest, key: PathKey, instance: int) -> None:
        service = self._services[request.namespace, request.service]
        if key not in service.pages:
            service.pages[key] = _Record()
            self.page_count += 1
        for record in (service.pages[key], service.overall):
            record.add_success(request.time / SECOND, client_key(request.client), instance)
        if self.page_count > self._max_pages:
            self._evict()

    def _add_rejection(self, request: LoggedRequest, key: PathKey, instance: int) -> bool:
        service = self._services.get((request.namespace, request.service))
        if service is None or key not in service.pages:
            return False
        page = service.pages[key]
        if service.has_expired(page, request.time / SECOND):
            self._forget((request.namespace, request.service), key)
            return False
        return service.reject(page, request, instance)

    def _instance_number(self, alloc_id: str) -> int:
        """Return 0 for the ingress's own responses."""
        if not alloc_id:
            return 0
        if alloc_id not in self._instances:
            self._last_instance += 1
            self._instances[alloc_id] = self._last_instance
            if len(self._instances) > MAX_INSTANCES:
                self._instances.popitem(last=False)
        self._instances.move_to_end(alloc_id)
        return self._instances[alloc_id]

    def _evict(self) -> None:
        """Drop the least used pages of the largest service, which may respond to every path that a scanner tries."""
        name = max(self._services, key=lambda name: len(self._services[name].pages))
        pages = self._services[name].pages
        least_used = heapq.nsmallest(
            len(pages) // 4 + 1,
            pages,
            key=lambda key: (pages[key].successes, pages[key].last_success_s),
        )
        for key in least_used:
            self._forget(name, key)

    def _forget(self, name: tuple[str, str], key: PathKey) -> None:
        del self._services[name].pages[key]
        self.page_count -= 1
        if not self._services[name].pages:
            del self._services[name]


def _is_page_broken(page: _Record, request: LoggedRequest, instance: int) -> bool:
    if not page.is_unusual(request.status):
        return False
    streak = page.streaks[request.status]
    is_new = page.is_new(instance)
    if _may_be_personal(request):
        affects_many = len(streak.returning_clients) >= _INDEPENDENT_CLIENTS
        if streak.length < _MIN_PERSONAL_REJECTIONS or not (is_new or affects_many):
            return False
    wait = _Wait.NEW_INSTANCE if is_new else _Wait.PROVEN_INSTANCE
    return request.time / SECOND - streak.start_s >= page.wait_s(wait)


def _may_be_personal(request: LoggedRequest) -> bool:
    """Return whether a healthy page could reject a request for its credentials, its form data or the ID in its path."""
    if request.status in _CREDENTIAL_STATUSES:
        return True
    group = path_group(request.path)
    if ":id" in group or group.endswith("/..."):
        return True
    return request.method not in ("GET", "HEAD") and request.status not in _ROUTING_STATUSES


def _with_client(clients: tuple[str, ...], client: str, limit: int) -> tuple[str, ...]:
    """Return the latest distinct clients."""
    return clients if client in clients else (*clients, client)[-limit:]
