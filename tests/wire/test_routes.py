"""Every route of Nomad's API is served, has its row in the access matrix, and is called by a test."""

from pathlib import Path

from nomadpy.api.routes import jobs
from tests.support.api.access_table import ROWS, UNTESTED_ROUTES
from tests.support.wire.route_table import (
    MISSING,
    ROUTES,
    RouteFacts,
    read_routes,
    same_shape,
    served_by,
)

FACTS = read_routes()
JOB_SUBPATHS = {*jobs._READS, *(name.strip("/") for name in jobs._WRITES)}


def is_served(method: str, path: str) -> bool:
    """One route handles most of /v1/job/, and treats an unknown suffix as part of the job ID."""
    route = served_by(method, path)
    view = path.removeprefix("/v1/job/{job}/")
    if route is None or view == path or route.methods != "*":
        return route is not None
    return view in JOB_SUBPATHS or view == "versions/{tag}/tag"


def is_covered(method: str, path: str) -> bool:
    """Whether the access matrix covers the route. One method is enough for a route that accepts any."""
    route = served_by(method, path)
    any_method = route is not None and route.methods == "*" and "/v1/job/" not in path
    return any(
        (any_method or method in row.methods.split())
        and same_shape(path, row.path)
        and served_by(method, row.path) is route
        for row in ROWS
    )


def each_served() -> list[tuple[str, RouteFacts]]:
    return [
        (method, facts)
        for facts in FACTS
        for method in facts.methods
        if facts.path not in MISSING and facts.edition != "ENT"
    ]


def test_every_route_has_a_handler() -> None:
    assert [(m, facts.path) for m, facts in each_served() if not is_served(m, facts.path)] == []


def test_routes_listed_as_missing_are_not_served() -> None:
    known = {facts.path: facts for facts in FACTS}
    assert [path for path in MISSING if is_served(known[path].methods[0], path)] == []


def test_every_route_is_in_the_access_matrix_which_calls_it() -> None:
    exempt = {path.replace("{rest:.*}", "{path}") for path in UNTESTED_ROUTES}
    assert [
        (method, facts.path)
        for method, facts in each_served()
        if facts.path not in exempt and not is_covered(method, facts.path)
    ] == []


def test_routes_outside_the_matrix_are_tested_elsewhere() -> None:
    tables = ("access_table.py", "test_routes.py")
    texts = [
        path.read_text("utf-8")
        for path in Path(__file__).parent.parent.rglob("test_*.py")
        if path.name not in tables
    ]
    for path in UNTESTED_ROUTES:
        prefix = path.removesuffix("{rest:.*}")
        assert any(prefix in text for text in texts), path


def test_every_route_of_ours_is_in_the_table() -> None:
    described = {id(served_by(method, facts.path)) for facts in FACTS for method in facts.methods}
    # A path without its required name, a redirect, and the catch-all for other methods.
    extra = [
        route for route in ROUTES if not route.path.endswith(("/", "/ui")) and route.methods != "*"
    ]
    assert [(route.methods, route.path) for route in extra if id(route) not in described] == []
