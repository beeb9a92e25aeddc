"""What an operator says about the networks of allocations."""

from __future__ import annotations

import msgspec

PACKAGED = "/usr/lib/cni"
"""Where Debian's package containernetworking-plugins puts them."""


class NetworkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """See the `client` block in docs/reference/configuration.md.

    plugin_dirs: searched in order for CNI plugins. config_dir: the operator's CNI networks. bridge: name of the interface and of
    the CNI network. subnet, subnet_ipv6: CIDR; "" for no IPv6. hairpin: whether tasks reach themselves by a mapped port.
    any_address: map ports of every address of the host, and not only of the one that the scheduler chose.
    run_dir: for namespaces and files of running allocations; it may be lost when the host restarts.
    """

    plugin_dirs: tuple[str, ...] = (PACKAGED,)
    config_dir: str = "/opt/cni/config"
    bridge: str = "nomad"
    subnet: str = "172.26.64.0/20"
    subnet_ipv6: str = ""
    hairpin: bool = False
    any_address: bool = True
    run_dir: str = "/run/nomadpy/network"
