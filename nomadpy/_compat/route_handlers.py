"""Keep the route handlers that a release defined by name available, now that factories build them.

route_handlers.tsv has one row per handler: its module in `routes`, its name, and its route's method and path.
"""

from __future__ import annotations

import functools
import sys
from pathlib import Path
from typing import Any


@functools.cache
def former_handlers() -> dict[tuple[str, str], tuple[str, str]]:
    """Map each handler's module and name to its method and path."""
    rows = map(str.split, Path(__file__).with_suffix(".tsv").read_text("utf-8").splitlines())
    return {
        (f"nomadpy.api.routes.{module}", name): (method, path)
        for module, name, method, path in rows
    }


def find_former_route(module: str, name: str) -> Any:
    """Return the route that the handler `name` of an imported module served, or None if it never had one."""
    if (module, name) not in former_handlers():
        return None
    method, path = former_handlers()[module, name]
    routes = sys.modules[module].ROUTES
    return next(route for route in routes if route.path == path and method in route.methods.split())
