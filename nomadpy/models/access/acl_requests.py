"""ACL request and response bodies, and the RPC requests that carry them."""

from typing import Any

import msgspec

from nomadpy.models.access.acl import JobACL, Policy, Role
from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire
from nomadpy.models.envelope import Shown, WriteOptions

# -- what the API takes ---------------------------------------------------------------------------------


class ACLTokenRoleLink(Wire, frozen=True, kw_only=True):
    """A token's role. Requests give its ID or name, and responses include both."""

    id: str = ""
    name: str = ""


class ACLToken(Wire, frozen=True, kw_only=True):
    """A token in a request. `expiration_time` takes precedence over `expiration_ttl`."""

    accessor_id: str = ""
    secret_id: str = ""
    name: str = ""
    type: str = ""
    policies: list[str] | None = None
    roles: list[ACLTokenRoleLink] | None = None
    is_global: bool = msgspec.field(default=False, name="Global")
    expiration_time: Time | None = None
    expiration_ttl: Duration = 0

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"ACLToken(accessor_id={self.accessor_id!r}, type={self.type!r})"


class AdminTokenRequest(Wire, frozen=True, kw_only=True):
    """`proof` is the secret of a file in the server's data directory, and `user` is the account that created it."""

    proof: str = ""
    user: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return "AdminTokenRequest()"


class BootstrapRequest(Wire, frozen=True, kw_only=True):
    """A bootstrap request. If `bootstrap_secret` is empty, a secret is generated."""

    bootstrap_secret: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return "BootstrapRequest()"


class OneTimeTokenExchangeRequest(Wire, frozen=True, kw_only=True):
    one_time_secret_id: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return "OneTimeTokenExchangeRequest()"


# -- what the API shows ---------------------------------------------------------------------------------


class ACLPolicyListStub(Wire, frozen=True, kw_only=True):
    name: str
    description: str
    job_acl: JobACL | None
    hash: str
    create_index: int
    modify_index: int


class ShownPolicy(Policy, frozen=True, kw_only=True):
    """A policy in a response. `rules_json` is the parsed form of its rules."""

    rules_json: Any = msgspec.field(default=None, name="RulesJSON")


class ACLTokenListStub(Wire, frozen=True, kw_only=True):
    accessor_id: str
    name: str
    type: str
    policies: list[str] | None = None
    roles: list[ACLTokenRoleLink] | None = None
    is_global: bool = msgspec.field(default=False, name="Global")
    hash: str | None = None
    create_time: Time = ZERO_TIME
    expiration_time: Time | None = None
    create_index: int = 0
    modify_index: int = 0


class ShownToken(ACLTokenListStub, frozen=True, kw_only=True):
    """A token in a response. `expiration_ttl` is a duration such as 10m0s, or "" if it never expires."""

    secret_id: str = ""
    expiration_ttl: str = ""

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"ShownToken(accessor_id={self.accessor_id!r}, type={self.type!r})"


class ShownOneTimeToken(Wire, frozen=True, kw_only=True):
    one_time_secret_id: str
    accessor_id: str
    expires_at: Time
    create_index: int
    modify_index: int

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"ShownOneTimeToken(accessor_id={self.accessor_id!r})"


# -- rpc requests -----------------------------------------------------------------------------------------


class _Call(Shown, frozen=True, kw_only=True, omit_defaults=True):
    """A request whose `options` carry the caller's token (rpc/authorization.py)."""

    options: WriteOptions = WriteOptions()


class PolicyWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    policy: Policy


class TokenWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Creates a token, or updates it if `wanted` has an existing accessor ID."""

    wanted: ACLToken


class RoleWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    """Updates a role, or creates it if it has no ID."""

    role: Role


class BootstrapWrite(_Call, frozen=True, kw_only=True, omit_defaults=True):
    request: BootstrapRequest = BootstrapRequest()


class OneTimeTokenExchange(_Call, frozen=True, kw_only=True, omit_defaults=True):
    request: OneTimeTokenExchangeRequest
