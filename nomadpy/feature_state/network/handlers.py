"""Apply commands for the cluster network."""

from nomadpy.feature_state.network import alloc_endpoints, node_subnets
from nomadpy.feature_state.network.commands import (
    AllocAddressBind,
    ClusterNetworkSet,
    SubnetClaim,
    SubnetRelease,
)
from nomadpy.state.engine.transaction import Transaction


def apply_cluster_network_set(tx: Transaction, c: ClusterNetworkSet) -> None:
    node_subnets.configure(tx, c.config, c.cas)


def apply_subnet_claim(tx: Transaction, c: SubnetClaim) -> None:
    node_subnets.claim(tx, c.node_id, c.endpoint, c.in_use)


def apply_subnet_release(tx: Transaction, c: SubnetRelease) -> None:
    node_subnets.release(tx, c.subnets)


def apply_alloc_address_bind(tx: Transaction, c: AllocAddressBind) -> None:
    alloc_endpoints.bind(tx, c.node_id, c.alloc_id, c.address)
