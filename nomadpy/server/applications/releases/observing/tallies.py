"""Reduce logged requests to tallies, which are small enough to store and hold no addresses. Pure."""

import hashlib
import statistics
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence

from nomadpy.models.network.request_paths import is_asset, path_group
from nomadpy.models.network.requests import LoggedRequest
from nomadpy.models.stacks.observations import Tally
from nomadpy.server.applications.releases.judging.statuses import is_error

_MAX_PATHS = 20
_MAX_VISITORS = 3


def path_name_of(request: LoggedRequest) -> str:
    """Return the name that baselines and messages use for a request's group of paths."""
    return f"{request.method} {request.host}{path_group(request.path)}"


def tallies_of(
    requests: Sequence[LoggedRequest],
    jobs: Mapping[str, str],
    old_ids: Collection[str],
    counts_client_errors: Callable[[str, str], bool],
) -> tuple[Tally, ...]:
    """Tally the requests. `jobs` has the job of each allocation that counts, and the function takes a service and a path."""
    rows = []
    for request in (request for request in requests if request.alloc_id in jobs):
        path = path_name_of(request)
        is_strict = counts_client_errors(request.service, path) and not is_asset(request.path)
        rows.append((path, request, is_error(request.status, counts_client_errors=is_strict)))
    errors = Counter(path for path, _, has_failed in rows if has_failed)
    totals = Counter(path for path, _, _ in rows)
    kept = set(sorted(totals, key=lambda path: (-errors[path], -totals[path]))[:_MAX_PATHS])
    groups = defaultdict(list)
    for path, request, has_failed in rows:
        side = (jobs[request.alloc_id], request.alloc_id in old_ids)
        groups[request.service, path if path in kept else "", *side].append((request, has_failed))
    old_clients = {request.client for request in requests if request.alloc_id in old_ids}
    clients = defaultdict(set)
    for request in requests:
        clients[request.service].add(request.client)
    tallies = []
    for (service, path, job_id, is_old), group in groups.items():
        failed = [request for request, has_failed in group if has_failed]
        visitors: Counter[str] = Counter()
        for rank, (client, count) in enumerate(Counter(r.client for r in failed).most_common()):
            visitors[_visitor(client) if rank < _MAX_VISITORS else ""] += count
        tally = Tally(
            service=service,
            path=path,
            job_id=job_id,
            is_old=is_old,
            requests=len(group),
            errors=dict(visitors),
            status=max((request.status for request in failed), default=0),
            is_comparable=any(request.client in old_clients for request in failed),
            median_ms=statistics.median_low(request.latency_ms for request, _ in group),
            has_one_visitor=bool(failed) and len(clients[service]) == 1,
        )
        tallies.append(tally)
    return tuple(tallies)


def _visitor(address: str) -> str:
    """Two bytes tell a few visitors apart, and are too few to identify one."""
    return hashlib.blake2s(address.encode(), digest_size=2).hexdigest()
