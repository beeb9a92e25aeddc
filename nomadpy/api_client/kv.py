"""Write to the KV store. Entries and operations are dictionaries in Consul's format."""

import json
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError


class RolledBackError(CliError):
    """A transaction failed, so none of its operations took effect."""


def transact(
    client: Client, operations: list[dict[str, Any]], *, doing: str
) -> list[dict[str, Any]]:
    """Run a transaction, and return the entries in its results. Raises RolledBackError or ApiError."""
    body = json.dumps([{"KV": operation} for operation in operations]).encode()
    response = client.raw("PUT", "/v1/kv/txn", data=body)
    if response.status not in (200, 409):
        raise client.failed(response, doing)
    reply = json.loads(response.body)
    if reply["Errors"]:
        raise RolledBackError(f"Error {doing}: {reply['Errors'][0]['What']}")
    return [result["KV"] for result in reply["Results"]]
