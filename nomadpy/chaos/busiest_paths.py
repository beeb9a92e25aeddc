"""Propose probes from the requests that the ingress has seen."""

import re
from collections import Counter

from nomadpy.api_client.routes.requests import RouteSelection, read_figures
from nomadpy.chaos.probes import Request
from nomadpy.chaos.services import Services
from nomadpy.importers.model import slug

MAX_PATHS = 5
_PLAIN_PATH = re.compile(r"/[\w%./@+,=-]{1,200}", re.ASCII)
"""Visitors choose the paths, and the user pastes them into a shell."""


def busiest_requests(services: Services) -> list[Request]:
    """Return the last day's busiest GET requests that succeeded. A preview gets its original's. Raises CliError."""
    names = {
        slug(services.original, name) if services.original else service.job.id: name
        for name, service in services.by_name.items()
    }
    figures = read_figures(services.client, RouteSelection(list(names)), {"since": "24h"})
    counts = Counter[Request]()
    for routed in figures.services:
        name = next((names[job] for job in routed.jobs if job in names), "")
        for path in routed.busiest_paths:
            if name and path.method == "GET" and _PLAIN_PATH.fullmatch(path.example):
                counts[Request("GET", path.example, service=name)] += path.requests
    return [request for request, _ in counts.most_common(MAX_PATHS)]
