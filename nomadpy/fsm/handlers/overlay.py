"""Apply commands for the cluster network."""

from nomadpy.fsm import commands
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import alloc_endpoints, node_subnets


def apply_cluster_network_set(tx: Transaction, c: commands.ClusterNetworkSet) -> None:
    node_subnets.configure(tx, c.config, c.cas)


def apply_subnet_claim(tx: Transaction, c: commands.SubnetClaim) -> None:
    node_subnets.claim(tx, c.node_id, c.endpoint, c.in_use)


def apply_subnet_release(tx: Transaction, c: commands.SubnetRelease) -> None:
    node_subnets.release(tx, c.subnets)


def apply_alloc_address_bind(tx: Transaction, c: commands.AllocAddressBind) -> None:
    alloc_endpoints.bind(tx, c.node_id, c.alloc_id, c.address)
