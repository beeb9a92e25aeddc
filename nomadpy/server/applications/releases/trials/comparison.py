"""Compare the real requests that a service's new and old instances serve at the same time. Pure: times are inputs.

Both get the same mix of requests, so background errors, scanners and an outside outage affect them alike.
"""

import math
import statistics
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Literal, NamedTuple

from nomadpy.models.network.request_paths import is_asset
from nomadpy.models.network.requests import LoggedRequest
from nomadpy.runtime.units import SECOND
from nomadpy.server.applications.releases.judging import is_error, is_much_slower, path_name_of

COMPARE_S = 8
"""How long a comparison takes if nothing is in doubt."""
_BUSY_S = 3
_BUSY_REQUESTS = 500
"""With this many requests at the new instances, it ends after _BUSY_S."""
_PATIENCE_S = ((0.002, 45), (0.05, 13))
"""How long it continues while the new instances' errors are at most this likely to be chance."""
_CERTAIN = 1e-4
"""The chance below which they are worse. It is this low because each path is tested every second."""
_MIN_ERRORS = 3
_MIN_SPAN_S = 3
"""Errors must go on for this long, because an instance's first requests may fail while it connects to its database."""
_RATIO_MARGIN = 0.05
_LATENCY_SAMPLES = 3
MAX_REQUESTS = 20_000
"""The newest requests that a comparison keeps."""


class Sample(NamedTuple):
    """One request."""

    is_new: bool
    path: str
    client: str
    time_ns: int
    failed: bool
    is_server_error: bool
    latency_ms: int


class Comparison(NamedTuple):
    """reason: why the new instances are worse."""

    verdict: Literal["wait", "same", "worse"]
    reason: str = ""


def samples_of(
    requests: Iterable[LoggedRequest],
    new_ids: Collection[str],
    old_ids: Collection[str],
    sticky: Collection[str],
) -> list[Sample]:
    """Reduce the requests of these allocations to samples. sticky: the services with sticky sessions.

    Client errors do not count for those, because the new instances get only the visitors who have yet to log in.
    """
    return [
        Sample(
            is_new=request.alloc_id in new_ids,
            path=path_name_of(request),
            client=request.client,
            time_ns=request.time,
            failed=is_error(
                request.status,
                counts_client_errors=request.service not in sticky and not is_asset(request.path),
            ),
            is_server_error=request.failed,
            latency_ms=request.latency_ms,
        )
        for request in requests
        if request.alloc_id in new_ids or request.alloc_id in old_ids
    ]


def compare(samples: Sequence[Sample], job_id: str, elapsed_s: float) -> Comparison:
    """Judge each path, and all requests together."""
    old_clients = {sample.client for sample in samples if not sample.is_new}
    least_chance = 1.0
    for path, requests in (*_by_path(samples).items(), ("", samples)):
        new, old = _sides(requests)
        errors = [sample for sample in new if sample.failed]
        old_errors = sum(sample.failed for sample in old)
        clients = {sample.client for sample in errors}
        # One visitor whose requests all go to the same instance cannot be compared.
        if not (old and errors) or (len(clients) == 1 and clients.isdisjoint(old_clients)):
            continue
        if not _is_clearly_higher(len(errors) / len(new), old_errors / len(old)):
            continue
        chance = _chance_of(len(errors), len(new), old_errors, len(old))
        least_chance = min(least_chance, chance)
        times_ns = [sample.time_ns for sample in errors]
        has_lasted = max(times_ns) - min(times_ns) >= _MIN_SPAN_S * SECOND
        if chance <= _CERTAIN and has_lasted and len(errors) >= _MIN_ERRORS:
            subject = f"requests for {path}" if path else "requests"
            return Comparison(
                "worse",
                f'{len(errors)} of {len(new)} {subject} failed on a new instance of "{job_id}", '
                f"compared with {old_errors} of {len(old)} on the old ones",
            )
    is_busy = sum(sample.is_new for sample in samples) >= _BUSY_REQUESTS
    usual_s = _BUSY_S if is_busy else COMPARE_S
    needed_s = next((wait_s for limit, wait_s in _PATIENCE_S if least_chance <= limit), usual_s)
    return Comparison("wait" if elapsed_s < needed_s else "same")


def remark(samples: Sequence[Sample], job_id: str) -> str:
    """Return a sentence about missing evidence, or about a path that is much slower on the new instances, or ""."""
    if not any(sample.is_new for sample in samples):
        return f'No visitor reached the new instance of "{job_id}" in time, so its requests were not compared.'
    for path, requests in _by_path([sample for sample in samples if not sample.failed]).items():
        new, old = _sides(requests)
        if min(len(new), len(old)) < _LATENCY_SAMPLES:
            continue
        new_ms = statistics.median_low(sample.latency_ms for sample in new)
        old_ms = statistics.median_high(sample.latency_ms for sample in old)
        if is_much_slower(new_ms, old_ms):
            return f'{path} took {new_ms:,} ms on a new instance of "{job_id}", and {old_ms:,} ms on the old ones.'
    return ""


def _by_path(samples: Sequence[Sample]) -> dict[str, list[Sample]]:
    by_path: dict[str, list[Sample]] = defaultdict(list)
    for sample in samples:
        by_path[sample.path].append(sample)
    return by_path


def _sides(samples: Sequence[Sample]) -> tuple[list[Sample], list[Sample]]:
    new = [sample for sample in samples if sample.is_new]
    old = [sample for sample in samples if not sample.is_new]
    return new, old


def _is_clearly_higher(new_ratio: float, old_ratio: float) -> bool:
    """With enough requests, even a tiny difference is not chance."""
    doubled = 2 * old_ratio
    halfway_to_all = (1 + old_ratio) / 2
    return new_ratio >= min(doubled, halfway_to_all) + _RATIO_MARGIN


def _chance_of(new_errors: int, new: int, old_errors: int, old: int) -> float:
    """Return the chance that equal instances split the errors at least this unevenly: a one-sided Fisher's exact test."""
    errors = new_errors + old_errors
    total = _log_choose(new + old, errors)
    return sum(
        math.exp(_log_choose(new, count) + _log_choose(old, errors - count) - total)
        for count in range(new_errors, min(errors, new) + 1)
    )


def _log_choose(items: int, chosen: int) -> float:
    return math.lgamma(items + 1) - math.lgamma(chosen + 1) - math.lgamma(items - chosen + 1)
