"""Requests and replies of the cluster network."""

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint, NodeSubnet


class ClusterNetworkWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """New settings. They are stored only if their modify index is the current one."""

    config: ClusterNetwork
    options: WriteOptions = WriteOptions()


class SubnetReleaseWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    subnets: list[str]
    options: WriteOptions = WriteOptions()


class SubnetClaimRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node requests a subnet, or announces a new endpoint. Repeating it changes nothing.

    in_use: the subnet that its bridge has. can_wait: reject the request while a peer is down and could not learn of it.
    """

    node_id: str
    secret_id: str
    endpoint: Endpoint
    in_use: str = ""
    can_wait: bool = False


class NetworkChangesRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A blocking query for what changed after `options.min_index`; 0 requests everything.

    It returns immediately if `restored` is not the index of the last snapshot restore.
    """

    node_id: str
    secret_id: str
    restored: int = 0
    options: QueryOptions = QueryOptions()


class NetworkChanges(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The subnets that changed, up to `index`. If `complete`, they replace all that the node knows.

    single_node: whether the cluster has no other client, so that the node needs no tunnel.
    """

    index: int = 0
    config: ClusterNetwork = ClusterNetwork()
    subnets: list[NodeSubnet] = []
    complete: bool = False
    restored: int = 0
    single_node: bool = False
