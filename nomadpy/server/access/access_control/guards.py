"""Shared ACL endpoint helpers: reject requests when ACLs are disabled, and let callers read their
own objects.
"""

import base64
import hashlib
import re
from collections.abc import Sequence
from typing import Protocol

import msgspec

from nomadpy.acl.principal import Principal
from nomadpy.models.access.acl import ANONYMOUS
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.method import Method
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.identity.authenticate import policies_of
from nomadpy.server.access.identity.workloads import policies_of_task
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.state.engine.snapshot import Snapshot

MAX_TEXT = 256
"""The maximum length of a description or token name."""
MAX_LINKS = 1000
"""The maximum number of policies or roles on one token or role."""

_NAME = re.compile(r"[a-zA-Z0-9-]{1,128}")


class Register(Protocol):
    """Registers a handler for an RPC method."""

    def __call__[Q: msgspec.Struct, R: msgspec.Struct](
        self, method: Method[Q, R], handler: Handler[Q, R], /
    ) -> None: ...


def registration(services: Services) -> Register:
    """Return a function that registers handlers that respond with 400 when ACLs are disabled."""

    async def reject(_context: CallContext, _request: msgspec.Struct) -> msgspec.Struct:
        raise InvalidRequestError("ACL support disabled", subcode="acl-disabled")

    def register[Q: msgspec.Struct, R: msgspec.Struct](
        method: Method[Q, R], handler: Handler[Q, R]
    ) -> None:
        enabled = services.core.settings.acl_enabled
        services.router.register(method, handler if enabled else reject)  # type: ignore[arg-type]

    return register


def own_roles(principal: Principal) -> list[str]:
    """The IDs of the caller's roles."""
    return [] if principal.token is None else principal.token.roles


def own_policies(snapshot: Snapshot, principal: Principal) -> frozenset[str]:
    """The names of the caller's policies: its own and those of its roles, or those of the task that calls."""
    if principal.kind == "anonymous":
        return frozenset((ANONYMOUS,))
    if principal.token is not None:
        return frozenset(policies_of(snapshot, principal.token))
    return frozenset(policy.name for policy in policies_of_task(snapshot, principal))


def digest(written: object) -> str:
    """Return a base64 digest of the operator-supplied fields, excluding secrets."""
    hashed = hashlib.blake2b(msgspec.msgpack.encode(written), digest_size=32)
    return base64.b64encode(hashed.digest()).decode("ascii")


def check_links(what: str, names: Sequence[str]) -> list[str]:
    """Validate the number and length of an object's references."""
    problems = [f"more than {MAX_LINKS} {what}"] if len(names) > MAX_LINKS else []
    if any(len(name) > MAX_TEXT for name in names):
        problems.append(f"{what} with a name longer than {MAX_TEXT}")
    return problems


def check_name(name: str, description: str) -> list[str]:
    """Validate the name and description of a policy or role."""
    problems = [] if _NAME.fullmatch(name) else [f"invalid name '{name[:MAX_TEXT]}'"]
    if len(description) > MAX_TEXT:
        problems.append(f"description longer than {MAX_TEXT}")
    return problems
