"""The routes of variables."""

from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view
from nomadpy.models.access.variable import Variable

Items = dict[str, str]
_ATTEMPTS = 20


def read_variable(
    client: Client, path: str, namespace: str | None = None, *, optional: bool = False
) -> Variable | None:
    """Return a variable, or None if it does not exist. optional: also if the token cannot read it."""
    document = find(client, f"/v1/var/{path}", namespace, optional=optional)
    return view(Variable, document) if document else None


def read_items(
    client: Client, path: str, namespace: str | None = None, *, optional: bool = False
) -> Items:
    """Like `read_variable`, but return its items, or none."""
    variable = read_variable(client, path, namespace, optional=optional)
    return dict(variable.items or {}) if variable else {}


def write_items(
    client: Client, path: str, items: Items, namespace: str | None = None, cas: int | None = None
) -> None:
    """Replace a variable's items, or delete it if there are none. cas: only if it has this modify index."""
    query = {"namespace": namespace, "cas": None if cas is None else str(cas)}
    if items:
        client.put(f"/v1/var/{path}", {"Items": items}, query, doing=f'storing variable "{path}"')
    else:
        client.delete(f"/v1/var/{path}", query, doing=f'deleting variable "{path}"')


def update_items(
    client: Client, path: str, change: Callable[[Items], Items], namespace: str | None = None
) -> Items:
    """Store and return the result of `change`, which is called again if someone else writes first."""
    for _ in range(_ATTEMPTS):
        variable = read_variable(client, path, namespace) or Variable()
        items = change(dict(variable.items or {}))
        try:
            if items != (variable.items or {}):
                write_items(client, path, items, namespace, variable.modify_index)
        except ApiError as error:
            if error.code != 409:
                raise
        else:
            return items
    raise CliError(f'The variable "{path}" is locked or keeps changing. Try again.')
