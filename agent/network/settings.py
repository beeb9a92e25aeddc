"""Client settings for allocation networking."""

import msgspec

PACKAGED = "/usr/lib/cni"
"""Where Debian's containernetworking-plugins package installs the CNI plugins."""


class NetworkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """See the `client` block in docs/reference/configuration.md.

    plugin_dirs: searched in order for CNI plugins. config_dir: holds the operator's CNI networks. bridge: the name
    of both the interface and the CNI network. subnet, subnet_ipv6: CIDR; "" disables IPv6. hairpin: whether tasks
    can reach themselves through a mapped port. any_address: map ports on all host addresses, not just the one that
    the scheduler chose. run_dir: holds namespaces and files of running allocations; it need not survive a reboot.
    """

    plugin_dirs: tuple[str, ...] = (PACKAGED,)
    config_dir: str = "/opt/cni/config"
    bridge: str = "nomad"
    subnet: str = "172.26.64.0/20"
    subnet_ipv6: str = ""
    hairpin: bool = False
    any_address: bool = True
    run_dir: str = "/run/nomadpy/network"
