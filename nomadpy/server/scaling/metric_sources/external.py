"""External metric sources: a Prometheus server, or a URL that returns a number.

The operator configures the address, headers and CA (`server { autoscaler { apm "NAME" { ... } }
}`). A job controls the query but never the address, and redirects are not followed. Otherwise a
job file could make a server send requests to anything it can reach.
"""

import math
import re
from typing import Any
from urllib.parse import urlencode

import msgspec

from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import DefiniteError
from nomadpy.runtime.units import SECOND
from nomadpy.scheduler.scaling.policy import Check
from nomadpy.scheduler.scaling.queries import Query, per_allocation
from nomadpy.scheduler.scaling.strategies import Measurement
from nomadpy.server.kernel.settings import ApmSettings
from nomadpy.server.kernel.web import Web, host_of
from nomadpy.server.scaling.metric_sources.source import Group

MAX_POINTS = 60
"""The maximum number of points in a time series."""


class PrometheusQuery:
    """A Source (source.py) backed by one Prometheus server."""

    def __init__(self, settings: ApmSettings, web: Web, clock: Clock) -> None:
        self._settings = settings
        self._web = web
        self._clock = clock

    async def __call__(self, group: Group, check: Check, query: Query) -> Measurement:  # noqa: ARG002
        """See Source. Returns the values in the check's window, or the current value."""
        end_s = (self._clock.now_ns() - check.offset_ns) // SECOND
        fields: dict[str, Any] = {"query": query.metric}
        if check.window_ns:
            window_s = max(1, check.window_ns // SECOND)
            step_s = -(-window_s // MAX_POINTS)
            fields |= {"start": end_s - window_s, "end": end_s, "step": step_s}
            path = "/api/v1/query_range"
        else:
            fields["time"] = end_s
            path = "/api/v1/query"
        url = f"{self._settings.address.rstrip('/')}{path}?{urlencode(fields)}"
        response = await _fetch(self._web, self._settings, url, ok=(200, 400, 422, 503))
        return Measurement(points=points_of(response, host_of(url)))


class DocumentNumber:
    """A Source (source.py) backed by one URL that returns a number or JSON. The query is a path
    such as `queues.0.depth`.
    """

    def __init__(self, settings: ApmSettings, web: Web) -> None:
        self._settings = settings
        self._web = web

    async def __call__(self, group: Group, check: Check, query: Query) -> Measurement:  # noqa: ARG002
        """See Source."""
        address = self._settings.address
        document = await _fetch(self._web, self._settings, address, ok=(200,))
        value = number_at(document, query.name, host_of(address))
        return per_allocation(query, value, len(group.running))


async def _fetch(web: Web, settings: ApmSettings, url: str, *, ok: tuple[int, ...]) -> Any:
    # A request with custom headers does not follow redirects.
    headers = {"Accept": "application/json", **settings.headers}
    reply = await web(url, ca_pem=settings.ca_pem, headers=headers, peer="")
    if reply.status not in ok:
        raise DefiniteError(f"{host_of(url)} returned status {reply.status}")
    try:
        return msgspec.json.decode(reply.body)
    except (msgspec.MsgspecError, ValueError, RecursionError) as cause:
        raise DefiniteError(
            f"{host_of(url)} returned status {reply.status} with a body that is neither a number "
            "nor JSON"
        ) from cause


def points_of(answer: Any, host: str) -> tuple[float, ...]:
    """Return the values in a Prometheus response, oldest first. Raises DefiniteError."""
    body = answer if isinstance(answer, dict) else {}
    if body.get("status") != "success":
        message = re.sub(r"\s+", " ", str(body.get("error", "no reason given")))[:300]
        raise DefiniteError(f"{host} rejected the query: {message}")
    data = body.get("data")
    try:
        assert isinstance(data, dict)
        kind, result = data["resultType"], data["result"]
        if kind == "scalar":
            pairs = [result]
        elif not result:
            return ()
        elif len(result) > 1:
            raise DefiniteError(
                f"the query returned {len(result)} series instead of one; wrap it in sum() or avg()"
            )
        else:
            pairs = result[0]["values"] if kind == "matrix" else [result[0]["value"]]
        values = [float(value) for _, value in pairs]
    except (AssertionError, LookupError, TypeError, ValueError) as cause:
        raise DefiniteError(f"{host} returned a non-numeric result") from cause
    return tuple(value for value in values if math.isfinite(value))


def number_at(document: Any, path: str, host: str) -> float:
    """The number at a dotted path of a document. Raises DefiniteError."""
    current = document
    for step in path.split(".") if path else ():
        if isinstance(current, dict) and step in current:
            current = current[step]
        elif isinstance(current, list) and step.isdecimal() and int(step[:9]) < len(current):
            current = current[int(step)]
        else:
            raise DefiniteError(f'the response from {host} has no "{path[:80]}"')
    try:
        value = math.nan if isinstance(current, bool) else float(current)
    except TypeError, ValueError, OverflowError:
        value = math.nan
    if not math.isfinite(value):
        location = f'"{path[:80]}" in the response' if path else "the response"
        raise DefiniteError(f"{location} from {host} is not a number")
    return value
