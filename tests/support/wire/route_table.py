"""routes.tsv: every route of the API, with what it takes and answers.

edition: CE is a route of Nomad's open edition, ENT one that Nomad keeps for its Enterprise edition, own one that Nomad has not.
query: only what the route honours. Q are the options of reads that can wait, P those of pages and filters, W those of writes;
an option of reads may also stand alone (openapi.READ). Then the route's own: `name`, `name:bool`, `name:int`; `!` is required.
body, reply: structs of nomadpy.models and nomadpy.api.bodies, `[]X` a list, `map[]X` a map by name,
`{Name:X,...}` an object, with `+` one that has more, `?` an optional body. `json` has no fixed form; `refused` is 501 or an error that says why, `missing` always 404, `-` nothing, `204` that status.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from nomadpy.api.app import _MODULES
from nomadpy.api.context import AnyRoute
from nomadpy.api.routing import Router
from nomadpy.api.ui import ROUTES as UI_ROUTES

FILE = Path(__file__).parents[2] / "wire/routes.tsv"


class RouteFacts(NamedTuple):
    """One line. path: with names in braces."""

    edition: str
    methods: list[str]
    path: str
    query: list[str]
    body: str
    reply: str
    what: str


def read_routes() -> list[RouteFacts]:
    """All lines, in their order."""
    found = []
    for line in FILE.read_text(encoding="utf-8").splitlines()[1:]:
        edition, methods, path, query, body, reply, what = line.split("\t")
        parameters = [] if query == "-" else query.split()
        found.append(RouteFacts(edition, methods.split(","), path, parameters, body, reply, what))
    return found


MISSING = {
    "/v1/client/allocation/{alloc}/snapshot": "nodes hand the disks of allocations on by rpc",
}
"""Routes that are not served, and why. It must shrink: one that is served may not be listed."""

ROUTES = [*(route for module in _MODULES for route in module.ROUTES), *UI_ROUTES]
ROUTER = Router(ROUTES)


def served_by(method: str, path: str) -> AnyRoute | None:
    """The route that answers this method, if one does."""
    found = ROUTER.find(path)
    if found is None:
        return None
    return found.by_method.get(method) or found.by_method.get("*")


def same_shape(path: str, other: str) -> bool:
    """Whether `other` is an example of a path of the table. A last name `{path}` stands for all that follows."""
    ours, theirs = path.split("/"), other.split("/")
    if ours[-1] == "{path}" and len(theirs) > len(ours):
        theirs = theirs[: len(ours)]
    return len(ours) == len(theirs) and all(
        one == two or "{" in one for one, two in zip(ours, theirs, strict=True)
    )
