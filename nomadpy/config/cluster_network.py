"""The agent's settings for the cluster network. Both blocks are nomadpy extensions."""

import ipaddress
from collections.abc import Iterator

import msgspec

from nomadpy.models.base import Duration
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.runtime.units import SECOND

_DEFAULT = ClusterNetwork()


class ServerNetworkBlock(msgspec.Struct, frozen=True, kw_only=True):
    """`server { cluster_network { ... } }`: the initial settings. Once they are stored, `nomadpy network` changes them."""

    enabled: bool = False
    cidr: str = _DEFAULT.cidr
    node_prefix: int = _DEFAULT.node_prefix
    service_cidr: str = _DEFAULT.service_cidr
    allow_unencrypted: bool = False
    isolate_namespaces: bool = True

    @property
    def initial(self) -> ClusterNetwork:
        """The settings as the state stores them."""
        return ClusterNetwork(**msgspec.structs.asdict(self))


class ClientNetworkBlock(msgspec.Struct, frozen=True, kw_only=True):
    """`client { cluster_network { ... } }`: how this node takes part.

    `address` is where other nodes reach its tunnels, by default the node's address. `mtu` is that of the allocations'
    interfaces, or 0 to derive it. With `behind_nat`, the node keeps a connection open to every other node, however many.
    """

    enabled: bool = True
    address: str = ""
    mtu: int = 0
    behind_nat: bool = False
    key_rotation: Duration = 720 * 3600 * SECOND


def client_network_errors(block: ClientNetworkBlock) -> Iterator[tuple[str, str]]:
    """Yield each error with its setting's name."""
    if block.mtu and not 576 <= block.mtu <= 65_000:
        yield "mtu", f"must be between 576 and 65000, not {block.mtu}"
    if block.key_rotation < 60 * SECOND:
        yield "key_rotation", "must be at least 1m"
    try:
        ipaddress.ip_address(block.address or "::1")
    except ValueError:
        yield "address", f"must be an IP address, not {block.address!r}"
