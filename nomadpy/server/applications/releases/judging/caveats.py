"""Qualify a pass: describe what has become slower, and what the watch had no way to judge."""

import statistics
from collections import defaultdict
from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from nomadpy.models.stacks.observations import Observation
from nomadpy.models.stacks.release import Baseline, TrafficBaseline

_SLOW_REQUESTS = 10
_SLOW_FACTOR = 5
_SLOW_MARGIN_MS = 150
_READ_METHODS = ("GET ", "HEAD ", "OPTIONS ")


def blind_spots(
    baseline: Baseline, checked_urls: Sequence[str], observations: Sequence[Observation]
) -> Iterator[str]:
    """Yield a sentence for each kind of request that the observations show nothing about."""
    # Only the URL of a published port has a port number. Its proxy relays bytes, and never sees a status.
    ports = [str(parts.port) for parts in map(urlsplit, checked_urls) if parts.port]
    if ports:
        subject = "ports" if len(ports) > 1 else "port"
        yield (
            f"On published {subject} {', '.join(ports)}, only the front page was checked. "
            "Requests that bypass the ingress are not logged, so errors on other pages or in POST requests would go unnoticed."
        )
    seen = defaultdict(set)
    for tally in (tally for observation in observations for tally in observation.tallies):
        seen[tally.service].add(tally.path)
    for service, before in baseline.traffic.items():
        writes = (path for path in before.working_paths if not path.startswith(_READ_METHODS))
        missed = next((path for path in writes if path not in seen[service]), None)
        if not seen[service]:
            yield f'The watch saw no visitor\'s request to "{service}", so it could not judge any.'
        elif missed and "" not in seen[service]:
            yield f"The watch saw no request for {missed}, so it could not judge that path."


def slowness(baseline: Baseline, observations: Sequence[Observation]) -> str | None:
    """Return a clause about a path that takes much longer in these observations than it did before."""
    by_path = defaultdict(list)
    for tally in (tally for observation in observations for tally in observation.tallies):
        by_path[tally.service, tally.path].append(tally)
    for (service, path), tallies in by_path.items():
        before_ms = baseline.traffic.get(service, TrafficBaseline()).medians_ms.get(path)
        if before_ms is None or sum(tally.requests for tally in tallies) < _SLOW_REQUESTS:
            continue
        now_ms = statistics.median_low(tally.median_ms for tally in tallies)
        if now_ms >= max(_SLOW_FACTOR * before_ms, before_ms + _SLOW_MARGIN_MS):
            return f"{path} takes {now_ms:,} ms, up from {before_ms:,} ms"
    return None
