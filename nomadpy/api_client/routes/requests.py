"""Read ingress requests and their figures. All raise CliError."""

import threading
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view
from nomadpy.models.network.requests import MAX_LISTED, RequestFigures, RequestList
from nomadpy.models.usage import UsageHistory

_FOLLOW_S = 1.0


class RouteSelection(NamedTuple):
    """The routes of these jobs and services, or of the whole namespace if neither is given."""

    jobs: Sequence[str] = ()
    services: Sequence[str] = ()


def read_figures(client: Client, routes: RouteSelection, period: Query) -> RequestFigures:
    """Return the rates, errors and latencies from `since` to `until`."""
    return view(RequestFigures, _get(client, "/v1/ingress/traffic", routes, period))


def read_job_usage(client: Client, jobs: Sequence[str], period: Query) -> UsageHistory:
    """Return the jobs' CPU and memory usage."""
    query = {**period, "by": "job", "points": 60}
    return view(UsageHistory, _get(client, "/v1/usage", RouteSelection(jobs), query))


def list_requests(client: Client, routes: RouteSelection, filters: Query) -> RequestList:
    """Return the newest matching requests."""
    return view(RequestList, _get(client, "/v1/ingress/requests", routes, filters))


def follow_requests(
    client: Client, routes: RouteSelection, filters: Query, cursor: str
) -> Iterator[RequestList]:
    """Yield the requests after a cursor every second, through restarts of the agent."""
    reader = RetryingReader(client, client.warn)
    query = {**filters, "since": None, "limit": MAX_LISTED, "after": cursor}
    while True:
        threading.Event().wait(_FOLLOW_S)
        listed = reader.retry(lambda: list_requests(client, routes, query))
        query["after"] = listed.cursor
        yield listed


def _get(client: Client, path: str, routes: RouteSelection, query: Query) -> Any:
    repeated = urlencode({"job": routes.jobs, "service": routes.services}, doseq=True)
    return client.get(f"{path}?{repeated}".rstrip("?"), query, doing="querying requests")
