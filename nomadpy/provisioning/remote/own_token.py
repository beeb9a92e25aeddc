"""Give this machine a management token of its own, which can be revoked without affecting anyone else."""

from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.monitoring.command_lock import local_user

_MAX_NAME = 200


def token_name(origin: str) -> str:
    """Return a name such as "ann@laptop (setup)"."""
    return f"{local_user()[:_MAX_NAME]} ({origin})"


def issued_secrets(client: Client, first: dict[str, Any]) -> set[str]:
    """Return the tokens that setup has created for machines with this one's name. Raises CliError.

    first: the token in admin.env. In a restored cluster, the tokens from before it belong to the original's contexts.
    """
    return {
        client.get(f"/v1/acl/token/{row['AccessorID']}")["SecretID"]
        for row in client.get("/v1/acl/tokens", doing="listing the tokens")
        if row["Name"] == token_name("setup") and row["CreateIndex"] > first["CreateIndex"]
    }


def create(client: Client, first: dict[str, Any]) -> str:
    """Create a token with the permissions of `first`, and return its secret. Raises CliError."""
    token = {"Name": token_name("setup"), "Type": "management", "Global": first["Global"]}
    return str(client.put("/v1/acl/token", token, doing="creating a token")["SecretID"])


def rename(client: Client, accessor_id: str) -> str:
    """Name a token from `context admin` after this machine instead of the server, and return that name. Raises CliError."""
    name = token_name("context admin")
    token = {"AccessorID": accessor_id, "Name": name, "Type": "management"}
    client.put(f"/v1/acl/token/{accessor_id}", token, doing="naming the token")
    return name
