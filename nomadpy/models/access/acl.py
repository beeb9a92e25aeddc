"""ACL objects as stored in the state: policies, tokens, roles and one-time tokens.

The endpoints build the API representation of tokens, which has formatted times and role names.
"""

from typing import Literal

import msgspec

from nomadpy.models.base import Wire

MANAGEMENT = "management"
CLIENT = "client"
ANONYMOUS = "anonymous"
"""The policy name for callers without a token, and the accessor ID of their placeholder token."""


class JobACL(Wire, frozen=True, kw_only=True):
    """The job, group or task that a policy is bound to."""

    namespace: str = ""
    job_id: str = ""
    group: str = ""
    task: str = ""


class Policy(Wire, frozen=True, kw_only=True):
    """An ACL policy. `rules` is the HCL or JSON as submitted, and `hash` is a base64 digest of the operator's input."""

    name: str = ""
    description: str = ""
    rules: str = ""
    job_acl: JobACL | None = None
    hash: str = ""
    create_index: int = 0
    modify_index: int = 0


class Token(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An ACL token. Requests carry `secret_id`, while `accessor_id` is safe to show and log.

    A management token has no policies or roles. `roles` holds role IDs. Times are Unix nanoseconds, and an `expires_ns` of 0
    means never. `ttl` is the lifetime requested at creation.
    """

    accessor_id: str
    secret_id: str
    type: Literal["client", "management"] = "client"
    name: str = ""
    policies: list[str] = []
    roles: list[str] = []
    is_global: bool = False
    create_time: int = 0
    expires_ns: int = 0
    ttl: int = 0
    hash: str = ""
    create_index: int = 0
    modify_index: int = 0

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"Token(accessor_id={self.accessor_id!r}, type={self.type!r})"


class RolePolicy(Wire, frozen=True, kw_only=True):
    """A policy attached to a role."""

    name: str = ""


class Role(Wire, frozen=True, kw_only=True):
    """A named set of policies, for tokens and binding rules."""

    id: str = ""
    name: str = ""
    description: str = ""
    policies: list[RolePolicy] | None = None
    hash: str = ""
    create_index: int = 0
    modify_index: int = 0


class OneTimeToken(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A secret that can be exchanged once, before `expires_ns`, for the token `accessor_id`."""

    one_time_secret_id: str
    accessor_id: str
    expires_ns: int
    create_index: int = 0
    modify_index: int = 0

    def __repr__(self) -> str:
        """Omit the secret from logs."""
        return f"OneTimeToken(accessor_id={self.accessor_id!r})"
