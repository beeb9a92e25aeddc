"""The authenticated caller of a request."""

from typing import Any, Literal

import msgspec

from nomadpy.acl.permissions import EVERYTHING, NOTHING, Rights
from nomadpy.models.access.acl import ANONYMOUS, Token


class Principal(msgspec.Struct, frozen=True, kw_only=True):
    """An authenticated caller.

    kind: the authentication method; `open` means ACLs are disabled and the connection's certificate was used.
    accessor_id: the token's accessor ID, or `anonymous`. name: for display and the audit log. expires_ns: 0 if it
    never expires. claims: from a workload or node identity.
    """

    kind: Literal["open", "anonymous", "token", "workload", "node"]
    rights: Rights
    accessor_id: str = ""
    name: str = ""
    token: Token | None = None
    claims: dict[str, Any] | None = None
    expires_ns: int = 0


OPEN = Principal(kind="open", rights=EVERYTHING)

NOBODY = Principal(kind="anonymous", rights=NOTHING, accessor_id=ANONYMOUS, name=ANONYMOUS)
"""A caller without a token, when there is no `anonymous` policy."""
