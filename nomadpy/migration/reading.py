"""Reads paginated lists and single objects from either cluster."""

import json
from typing import Any

from nomadpy.api_client.client import Client, Query
from nomadpy.api_client.errors import ApiError, CliError, ignoring_status

Json = dict[str, Any]

PAGE_ROWS = 200
MAX_ROWS = 1_000_000
NO_ACCESS_CONTROL = "ACL support disabled"


def rows_of(client: Client, path: str, query: Query | None = None) -> list[Json]:
    """Return all rows of a list. Raises ApiError or CliError."""
    rows: list[Json] = []
    tokens: set[str] = set()
    page = {**(query or {}), "per_page": PAGE_ROWS}
    where = f"{client.settings.address}{path}"
    while True:
        response = client.raw("GET", path, query=page)
        if response.status != 200:
            raise ApiError(
                response.status, response.body.decode("utf-8", "replace"), f"reading {where}"
            )
        rows += _decoded(response.body, where)
        token = response.headers.get("x-nomad-nexttoken")
        if not token:
            return rows
        if token in tokens or max(len(rows), len(tokens) * PAGE_ROWS) >= MAX_ROWS:
            raise CliError(
                f"Pagination of {where} is stuck in a loop. "
                "Check whether a proxy is dropping the next_token parameter."
            )
        tokens.add(token)
        page["next_token"] = token


def optional_rows(client: Client, path: str, query: Query | None = None) -> list[Json]:
    """Like `rows_of`, but return no rows if the cluster's version, edition, or configuration lacks the object type."""
    try:
        return rows_of(client, path, query)
    except ApiError as error:
        # Before Nomad 1.6, "pools" is interpreted as a node ID.
        too_old = path == "/v1/node/pools" and "UUID must be" in error.body
        if error.code in (404, 501) or NO_ACCESS_CONTROL in error.body or too_old:
            return []
        raise


def one_of(client: Client, path: str, query: Query | None = None) -> Json | None:
    """Return an object, or None if it does not exist. Raises ApiError or CliError."""
    with ignoring_status(404):
        response: Json | None = client.get(path, query, doing=f"reading {client.settings.address}")
        return response
    return None


def _decoded(body: bytes, where: str) -> list[Json]:
    try:
        # Nomad versions without dynamic host volumes return an empty body for that list.
        rows = json.loads(body or b"[]") or []
    except ValueError, RecursionError:
        rows = None
    if not (isinstance(rows, list) and all(isinstance(row, dict) for row in rows)):
        raise CliError(f"{where} did not return a Nomad API response. Check the address.")
    return rows
