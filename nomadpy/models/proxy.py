"""What the proxies of all nodes need to know of the services that they answer for.

Servers make it of jobs and registrations, agents hand it to the proxy process of their node. This module imports little, because
that process loads it.
"""

from __future__ import annotations

import zlib

import msgspec

REDIRECTED_PREFIX = "127.77."
"""Upstreams at these addresses leave their port free for the tasks."""
DEFAULT_WAIT_S = 30.0
"""How long a connection waits for an instance where the job does not say."""

PEER_ATTRIBUTE = "unique.proxy.address"
"""The attribute of a node that says where its proxy lets those of other nodes in."""


class _Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """Base; older agents and servers leave out the fields that they do not know."""


class ProxiedInstance(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """A healthy instance. id: of its registration. job: the id of its job.

    via: address and port of the proxy on its node, for services that are reached through it alone.

    For name servers only: index in the allocation's name, -1 without one; tags; failing: a check fails or has not run yet.
    """

    id: str
    address: str
    port: int
    alloc_id: str = ""
    node_id: str = ""
    job: str = ""
    via: str = ""
    index: int = -1
    tags: list[str] = []
    failing: bool = False


class ProxiedService(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """A service and its instances, by id. The settings are those of ServiceProxy in models/service.py.

    meshed: whether instances on other nodes are reached through the proxies there, with certificates on both sides.
    """

    namespace: str
    name: str
    port: int = 0
    protocol: str = "tcp"
    balance: str = "round_robin"
    publish: bool = False
    wait_s: float = DEFAULT_WAIT_S
    allow: list[str] | None = None
    host_names: list[str] = []
    meshed: bool = False
    instances: list[ProxiedInstance] = []


class LookupGrant(_Part, frozen=True, kw_only=True, omit_defaults=True):
    """The namespaces that workload policies let tasks read. An empty job, group or task matches any."""

    namespace: str
    job: str = ""
    group: str = ""
    task: str = ""
    readable: list[str] = []


def pack(services: list[ProxiedService]) -> bytes:
    """The form in which all nodes get the names of services: made once, and a tenth of the size."""
    return zlib.compress(msgspec.msgpack.encode(services), level=1)


def unpack(packed: bytes) -> list[ProxiedService]:
    """What `pack` was given."""
    return msgspec.msgpack.decode(zlib.decompress(packed), type=list[ProxiedService])
