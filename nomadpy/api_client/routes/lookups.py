"""Read a document that may be missing. This module imports no models, so commands that use it start quickly."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError


def find(
    client: Client, path: str, namespace: str | None = None, *, optional: bool = False, **query: Any
) -> Any:
    """Return the response to a GET, or None if the object does not exist. optional: also if the token cannot read it."""
    try:
        return client.get(path, {"namespace": namespace, **query}, doing=f"reading {path}")
    except ApiError as error:
        if error.code == 404 or (optional and error.code == 403):
            return None
        raise


def readable(client: Client, path: str, **query: Any) -> Any:
    """Return the response to a GET, or None if the object does not exist or the token cannot read it."""
    return find(client, path, optional=True, **query)
