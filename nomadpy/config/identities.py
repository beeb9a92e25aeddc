"""The identities that servers add to tasks and services that use Vault or Consul."""

from __future__ import annotations

import msgspec

from nomadpy.models.base import Duration


class DefaultIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """A `default_identity`, `service_identity` or `task_identity` block. The values of `extra_claims` are interpolated."""

    aud: list[str] = []
    ttl: Duration = 0
    env: bool = False
    file: bool = False
    filepath: str = ""
    extra_claims: dict[str, str] = {}
