"""Commands for the cluster network."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint


class ClusterNetworkSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=98):
    """Store the settings if `cas` is their current modify index."""

    config: ClusterNetwork
    cas: int


class SubnetClaim(Command, frozen=True, kw_only=True, omit_defaults=True, tag=99):
    """Assign a node a subnet unless it has one, preferably `in_use`, and store its endpoint."""

    node_id: str
    endpoint: Endpoint
    in_use: str = ""


class SubnetRelease(Command, frozen=True, kw_only=True, omit_defaults=True, tag=100):
    """Allow the subnets of removed nodes to be reassigned."""

    subnets: list[str]


class AllocAddressBind(Command, frozen=True, kw_only=True, omit_defaults=True, tag=102):
    """Record that an allocation has an address in its node's subnet."""

    node_id: str
    alloc_id: str
    address: str
