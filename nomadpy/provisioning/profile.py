"""The settings that a node passes on to the host that replaces it."""

import msgspec

from nomadpy.config.cluster_defaults import quoted
from nomadpy.models.nodes.node import Node
from nomadpy.scheduler.placement.feasibility import has_driver


class Profile(msgspec.Struct, frozen=True):
    """The settings of a node that jobs select it by."""

    datacenter: str = "dc1"
    node_pool: str = "default"
    node_class: str = ""
    meta: tuple[tuple[str, str], ...] = ()
    has_raw_exec: bool = False


def profile_of(node: Node) -> Profile:
    """Return the settings that a node's successor needs."""
    meta = tuple(sorted((node.meta or {}).items()))
    return Profile(
        node.datacenter, node.node_pool, node.node_class, meta, has_driver(node, "raw_exec")
    )


def client_block(profile: Profile) -> str:
    """Return the configuration for the settings that `cluster join` has no flags for."""
    return (
        "client {\n"
        f"  node_pool  = {quoted(profile.node_pool)}\n"
        f"  node_class = {quoted(profile.node_class)}\n"
        f"  meta       = {quoted(dict(profile.meta))}\n"
        "}"
    )
