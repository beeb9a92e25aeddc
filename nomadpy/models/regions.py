"""What the servers of federated regions send each other, and what they store of it."""

from __future__ import annotations

import msgspec

from nomadpy.models.acl import Policy, Role, Token
from nomadpy.models.auth_method import AuthMethod, BindingRule
from nomadpy.models.job import RegionRollout
from nomadpy.models.job_policy import SentinelPolicy
from nomadpy.models.namespace import Namespace
from nomadpy.models.node import NodePool
from nomadpy.models.quota import QuotaSpec

REGIONS_FORMAT = 9
"""The log format that federation needs."""

RowKey = tuple[str, str]
"""The name of a table, and a key in it."""


class RegionServer(msgspec.Struct, frozen=True, kw_only=True):
    """A server as other regions know it. rpc: its advertised host:port."""

    id: str
    name: str
    datacenter: str
    rpc: str
    version: str
    expect: int = 0


class RegionHello(msgspec.Struct, frozen=True, kw_only=True):
    """Request and reply of Region.Hello. The sender's region is the one in its certificate.

    servers: of that region. complete: the sender leads, so a server that it leaves out is gone.
    others: the address of one answering server of each further region.
    """

    servers: list[RegionServer]
    complete: bool = False
    others: dict[str, str] = {}


class Forwarded(msgspec.Struct, frozen=True, kw_only=True):
    """A call for another region. body: its request as msgpack. authoritative: that region must be the authoritative one."""

    region: str
    method: str
    body: bytes
    authoritative: bool = False

    def __repr__(self) -> str:
        """What may be logged: the body holds a token."""
        return f"Forwarded({self.region!r}, {self.method!r})"


class ForwardedReply(msgspec.Struct, frozen=True, kw_only=True):
    """body: the reply as msgpack."""

    body: bytes


class SharedRows(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Rows of the tables that the authoritative region shares. Each field has the name of its table."""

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
    """All that the authoritative region shares, at one index of its log."""

    cluster_id: str
    index: int
    access_control: bool
    rows: SharedRows


class CheckedCopy(msgspec.Struct, frozen=True, kw_only=True):
    """A region would register its copy of a job.

    index, regions: JobModifyIndex and regions of the present version. unchanged: its rollout, when the copy equals it.
    """

    index: int = 0
    next_version: int = 0
    unchanged: RegionRollout | None = None
    regions: list[str] = []


CopyKey = tuple[str, str, str]
"""The namespace and id of a job, and the id of a rollout."""


class CopyState(msgspec.Struct, frozen=True, kw_only=True):
    """A region's copy of a job. rollout: its status. active: it is not stopped. complete: all runs that is to run."""

    rollout: str
    active: bool = False
    complete: bool = False


class CopiesRead(msgspec.Struct, frozen=True, kw_only=True):
    """Request of Region.Copies."""

    keys: list[CopyKey]


class CopiesReply(msgspec.Struct, frozen=True, kw_only=True):
    """states: one for each key. heard_ago_s: the age of the last answer of each further region that answers."""

    states: list[CopyState]
    heard_ago_s: dict[str, float]
