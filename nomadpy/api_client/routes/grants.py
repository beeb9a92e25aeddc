"""The grants of stacks. Every function raises CliError."""

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.api_client.views import views
from nomadpy.models.access.grant import Grant


def visible_grants(client: Client, namespace: str) -> list[Grant]:
    """Return a namespace's grants, or none if the token cannot read them or the cluster predates them."""
    with ignoring_status(403, 404, 501):
        return views(Grant, client.get("/v1/grants", {"namespace": namespace}))
    return []


def grant_path(stack: str, access: str) -> str:
    """Return the path that creates a grant with PUT, and revokes it with DELETE."""
    return f"/v1/grant/{escaped(f'{stack}/{access}')}"
