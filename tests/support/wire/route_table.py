"""Parse routes.tsv, which lists every API route with its request and response.

edition: CE (Nomad Community Edition), ENT (Nomad Enterprise) or own (not in Nomad).

query: only the parameters that the route honors. Q is the blocking query options, P pagination and filters, and W the
write options. A read option can also appear alone (openapi.READ). Route-specific ones follow: `name`, `name:bool`,
`name:int`, with `!` if required.

body, reply: structs from nomadpy.models and nomadpy.api.bodies. `[]X` is a list, `map[]X` a map by name, and
`{Name:X,...}` an object, with `+` if it has more fields. `?` marks an optional body. `json` is free-form, `refused` is
a 501 or an explanatory error, `missing` is always 404, `-` is empty, and `204` is that status.
"""

from pathlib import Path
from typing import NamedTuple

from nomadpy.api.app import _MODULES
from nomadpy.api.context import AnyRoute
from nomadpy.api.routing import Router
from nomadpy.api.ui import ROUTES as UI_ROUTES

FILE = Path(__file__).parents[2] / "wire/routes.tsv"


class RouteFacts(NamedTuple):
    """One table row. `path` has placeholders in braces."""

    edition: str
    methods: list[str]
    path: str
    query: list[str]
    body: str
    reply: str
    what: str


def read_routes() -> list[RouteFacts]:
    """Return all rows in order."""
    routes = []
    for line in FILE.read_text(encoding="utf-8").splitlines()[1:]:
        edition, methods, path, query, body, reply, summary = line.split("\t")
        parameters = [] if query == "-" else query.split()
        routes.append(
            RouteFacts(edition, methods.split(","), path, parameters, body, reply, summary)
        )
    return routes


MISSING = {
    "/v1/client/allocation/{alloc}/snapshot": "nodes hand the disks of allocations on by rpc",
}
"""Unimplemented routes, with reasons. Remove a route from here once it is served."""

ROUTES = [*(route for module in _MODULES for route in module.ROUTES), *UI_ROUTES]
ROUTER = Router(ROUTES)


def served_by(method: str, path: str) -> AnyRoute | None:
    """Return the route that handles this method, if any."""
    match = ROUTER.find(path)
    if match is None:
        return None
    return match.by_method.get(method) or match.by_method.get("*")


def same_shape(path: str, other: str) -> bool:
    """Whether `other` matches a path template. A final `{path}` matches the remainder."""
    ours, theirs = path.split("/"), other.split("/")
    if ours[-1] == "{path}" and len(theirs) > len(ours):
        theirs = theirs[: len(ours)]
    return len(ours) == len(theirs) and all(
        first == second or "{" in first for first, second in zip(ours, theirs, strict=True)
    )
