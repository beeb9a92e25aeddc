"""The call with which nodes learn which instances are gone, so that they can reset the connections to them."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions

BOOT_ATTRIBUTE = "unique.kernel.boot_id"
ANY_PORT = 0


class Destination(Call, frozen=True, kw_only=True, omit_defaults=True):
    """An address and port that the cluster assigned to an instance. is_local: it is valid only on the instance's node."""

    address: str
    port: int = ANY_PORT
    is_local: bool = False


class FailedService(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A service instance whose check failed. port: its port inside the allocation's network."""

    alloc_id: str
    port: int
    virtual_address: str = ""


class Departure(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Instances on one node that went away `age_s` ago.

    may_respond: their processes may still be running. service: set if only that service is gone.
    """

    node_id: str
    reason: str
    destinations: tuple[Destination, ...]
    may_respond: bool = False
    service: FailedService | None = None
    age_s: float = 0.0


class DeparturesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query for what happened after the index `since`, which is 0 in a node's first request."""

    node_id: str
    secret_id: str
    since: int = 0
    options: QueryOptions = QueryOptions()


class Departures(Call, frozen=True, kw_only=True, omit_defaults=True):
    """silent: the instances of every node that the servers cannot reach, by node ID. They may still work."""

    index: int = 0
    departures: list[Departure] = []
    silent: dict[str, tuple[Destination, ...]] = {}
