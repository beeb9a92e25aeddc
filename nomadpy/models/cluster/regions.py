"""Messages between federated regions, and the state that servers keep about them."""

import msgspec

from nomadpy.models.access.acl import Policy, Role, Token
from nomadpy.models.access.auth_method import AuthMethod, BindingRule
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.jobs.job import RegionRollout
from nomadpy.models.nodes.node import NodePool
from nomadpy.models.quotas.quota import QuotaSpec

RowKey = tuple[str, str]
"""The name of a table, and a key in it."""


class RegionServer(msgspec.Struct, frozen=True, kw_only=True):
    """A server as other regions see it. `rpc` is its advertised host:port."""

    id: str
    name: str
    datacenter: str
    rpc: str
    version: str
    expect: int = 0


class RegionHello(msgspec.Struct, frozen=True, kw_only=True):
    """The request and reply of Region.Hello. The sender's region comes from its certificate.

    `servers` lists that region's servers. If `complete`, the sender is the leader, so unlisted servers are gone. `others` has
    one reachable server for each other region.
    """

    servers: list[RegionServer]
    complete: bool = False
    others: dict[str, str] = {}


class Forwarded(msgspec.Struct, frozen=True, kw_only=True):
    """A call for another region, with its request encoded as MessagePack. With `authoritative`, the target must be the
    authoritative region.
    """

    region: str
    method: str
    body: bytes
    authoritative: bool = False

    def __repr__(self) -> str:
        """Omit the body from logs, because it contains a token."""
        return f"Forwarded({self.region!r}, {self.method!r})"


class ForwardedReply(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to a forwarded call, encoded as MessagePack."""

    body: bytes


class SharedRows(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The rows that the authoritative region replicates. Each field is named after its table."""

    quotas: list[QuotaSpec] = []
    node_pools: list[NodePool] = []
    namespaces: list[Namespace] = []
    job_policies: list[SentinelPolicy] = []
    acl_policies: list[Policy] = []
    acl_roles: list[Role] = []
    acl_auth_methods: list[AuthMethod] = []
    acl_binding_rules: list[BindingRule] = []
    acl_tokens: list[Token] = []


class Shared(msgspec.Struct, frozen=True, kw_only=True):
    """All replicated objects at one index of the authoritative region's log."""

    cluster_id: str
    index: int
    access_control: bool
    rows: SharedRows


class CheckedCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A region's confirmation that it would accept its copy of a job.

    `index` and `regions` describe its current version. `unchanged` is that version's rollout, if the copy is identical.
    """

    index: int = 0
    next_version: int = 0
    unchanged: RegionRollout | None = None
    regions: list[str] = []


CopyKey = tuple[str, str, str]
"""A job's namespace and ID, and a rollout ID."""


class CopyState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a region's copy of a job. `active` means that it is not stopped, and `complete` that all of it is running."""

    rollout: str
    active: bool = False
    complete: bool = False


class CopiesRead(msgspec.Struct, frozen=True, kw_only=True):
    """The request for Region.Copies."""

    keys: list[CopyKey]


class CopiesReply(msgspec.Struct, frozen=True, kw_only=True):
    """The state for each requested key. `heard_ago_s` is the time since each other reachable region last responded."""

    states: list[CopyState]
    heard_ago_s: dict[str, float]
