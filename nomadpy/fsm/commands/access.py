"""Commands for ACLs, namespaces, quotas and admission policies."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.acl import OneTimeToken, Policy, Role, Token
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.quotas.quota import QuotaSpec


class ACLBootstrap(Command, frozen=True, kw_only=True, omit_defaults=True, tag=43):
    """Store the first management token. Rejected after the first time, unless `reset` is the index of that bootstrap."""

    token: Token
    reset: int = 0


class ACLPolicyUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=44):
    """Create or update ACL policies."""

    policies: list[Policy]


class ACLPolicyDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=45):
    """Delete ACL policies, ignoring missing ones."""

    names: list[str]


class ACLTokenUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=46):
    """Create or update tokens. One with a create_index must exist, and keeps its secret, times and locality."""

    tokens: list[Token]


class ACLTokenDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=47):
    """Atomically delete tokens by accessor ID. With `only_expired`, unexpired tokens are kept."""

    accessor_ids: list[str]
    only_expired: bool = False


class ACLRoleUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=48):
    """Create or update roles. Names must be unique, and their policies must exist."""

    roles: list[Role]


class ACLRoleDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=49):
    """Atomically delete roles by ID. Tokens lose those roles."""

    ids: list[str]


class OneTimeTokenUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=50):
    """Store a one-time token, replacing any other for the same accessor."""

    token: OneTimeToken


class OneTimeTokenDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=51):
    """Redeem a one-time token by its secret, or delete all expired ones if it is "". Value: the redeemed token's accessor ID."""

    secret_id: str = ""


class NamespaceUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=56):
    """Create or update namespaces."""

    namespaces: list[Namespace]


class NamespaceDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=57):
    """Atomically delete empty namespaces. `region` appears in the error if one is not empty."""

    names: list[str]
    region: str = "global"


class QuotaUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=58):
    """Create or update quotas."""

    quotas: list[QuotaSpec]


class QuotaDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=59):
    """Atomically delete quotas that no namespace uses."""

    names: list[str]
