"""The settings of a Consul API listener, and the context that its requests share."""

import dataclasses
from collections.abc import Awaitable, Callable

from nomadpy.api.context import Api
from nomadpy.api.rate_limit import ClientLimit


@dataclasses.dataclass(frozen=True, kw_only=True)
class ConsulSettings:
    """What the API reports about this agent, and what it allows.

    - address: the IP address that this agent advertises.
    - anonymous: what callers without a token may do, such as `kv:read`. With ACLs, the `anonymous` policy must allow it too.
    - writes_only_locally: whether anonymous writes must come from the host's loopback, and not from any container.
    - writes_per_s: the sustained write rate of one allocation, token or anonymous address; 0 is unlimited.
    """

    node_name: str
    datacenter: str
    address: str
    anonymous: frozenset[str]
    writes_only_locally: bool = False
    http_port: int = 8500
    dns_port: int = 8600
    writes_per_s: int = 0


@dataclasses.dataclass(frozen=True, kw_only=True)
class Workload:
    """The allocation whose network namespace a listener is in. `token` returns its workload identity, or raises NomadError."""

    namespace: str
    token: Callable[[], Awaitable[str]]
    report_denial: Callable[[str], None] | None = None


@dataclasses.dataclass(frozen=True, kw_only=True)
class ConsulApi(Api):
    """The context of one listener. `workload` is None for the node's own listener."""

    settings: ConsulSettings
    workload: Workload | None = None
    writes: ClientLimit | None = None
