"""Requests that change Consul's view of the catalog."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions


class CatalogWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A request to one of Consul's agent or catalog routes.

    node: the name of the agent that received it. id: the service or check ID in the path. body: the JSON, as it was sent.
    flags: the query parameters.
    """

    node: str = ""
    id: str = ""
    body: bytes = b""
    flags: dict[str, str] = {}
    options: WriteOptions = WriteOptions()
