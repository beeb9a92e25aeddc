"""Resolve a token to its owner and permissions, using this server's state.

Principals are cached until a token, policy or role changes.
"""

import operator
from typing import Any, Protocol

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.permissions import EVERYTHING, Rights
from nomadpy.acl.principal import NOBODY, Principal
from nomadpy.models.access.acl import ANONYMOUS, MANAGEMENT, Token
from nomadpy.models.nodes.node import Node
from nomadpy.pki.keyring import Keyring
from nomadpy.pki.roles import Identity
from nomadpy.rpc.acl_guard import Identified
from nomadpy.server.access.identity.workloads import Workloads, policies_of_task
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.tables.trust import is_revoked, trust_state

MAX_KNOWN = 10_000
"""The size of the principal cache."""

_TABLES = ("acl_tokens", "acl_policies", "acl_roles")
_NODE_POLICY = (
    'namespace "*" { capabilities = ["list-jobs", "read-job"] }\nnode { policy = "read" }'
)
"""The permissions that a node's secret grants."""


class Consistent(Protocol):
    """The subset of query.Queries that authentication uses."""

    async def consistent(self) -> None:
        """Wait until this server has applied every write acknowledged before the call."""
        ...


class Authenticator:
    """The server's implementation of `Authority` (rpc/acl_guard.py)."""

    def __init__(self, core: Core, queries: Consistent, keyring: Keyring) -> None:
        self._core = core
        self.required = core.settings.acl_enabled
        self._queries = queries
        self._permissions = SharedRights()
        self._workloads = Workloads(core, keyring, self._permissions)
        self._index = -1
        self._tables: tuple[Any, ...] = ()
        self._known: dict[str, Principal] = {}

    def trusts(self, _peer: Identity) -> bool:
        """Trust no caller: a forwarded request is authorized again using its token."""
        return False

    async def identify(self, token: str, *, newest: bool, live: bool) -> Identified:
        """See Authority."""
        if newest or (live and self._is_cut_off()):
            await self._queries.consistent()
        principal = self.look_up(token)
        expired = principal is None and self._core.snapshot().acl_token_by_secret(token) is not None
        return Identified(principal, newest, expired)

    def known(self, token: str, *, live: bool) -> Principal | None:
        """See Authority."""
        return None if live and self._is_cut_off() else self.look_up(token)

    def _is_cut_off(self) -> bool:
        core = self._core
        return core.raft.last_contact_s > core.settings.acl_token_ttl_s

    def look_up(self, token: str) -> Principal | None:
        """Return the token's principal from the local state, or None if it is unknown or expired."""
        snapshot = self._core.snapshot()
        if snapshot.index != self._index:
            self._invalidate_cache(snapshot)
        known = self._known.get(token) or self._identify_and_cache(snapshot, token)
        if known is None or 0 < known.expires_ns <= self._core.clock.now_ns():
            return None
        return known

    def _invalidate_cache(self, snapshot: Snapshot) -> None:
        """Clear the cached principals if a table that they depend on has changed."""
        self._index = snapshot.index
        tables = tuple([snapshot.tables[name] for name in _TABLES])
        if not self._tables or not all(map(operator.is_, tables, self._tables, strict=False)):
            self._tables = tables
            self._known.clear()

    def _identify_and_cache(self, snapshot: Snapshot, token: str) -> Principal | None:
        principal = self._identify(snapshot, token)
        if principal is not None and principal.kind not in ("node", "workload"):
            # A node or an allocation can be removed without a change of these tables.
            if len(self._known) >= MAX_KNOWN:
                self._known.clear()
            self._known[token] = principal
        return principal

    def rules(self, principal: Principal) -> list[str]:
        """Return the policy rules behind a principal's permissions. A management token has none."""
        snapshot = self._core.snapshot()
        if principal.kind == "node":
            return [_NODE_POLICY]
        if principal.kind == "workload":
            return [policy.rules for policy in policies_of_task(snapshot, principal)]
        if principal.token is not None:
            return _rules(snapshot, policies_of(snapshot, principal.token))
        return _rules(snapshot, [ANONYMOUS]) if principal.kind == "anonymous" else []

    def _identify(self, snapshot: Snapshot, token: str) -> Principal | None:
        if not token:
            return self._anonymous(snapshot)
        if token.count(".") == 2:
            return self._signed(snapshot, token)
        acl_token = snapshot.acl_token_by_secret(token)
        if acl_token is not None:
            return self._token_principal(snapshot, acl_token)
        node = snapshot.node_by_secret(token)
        if node is None or node.create_index < _secrets_exposed_index(snapshot):
            return None
        return self._node_principal(snapshot, node)

    def _signed(self, snapshot: Snapshot, token: str) -> Principal | None:
        """Resolve a signed identity to a node or a task."""
        claims = self._workloads.verified(snapshot, token)
        if claims is None:
            return None
        if not str(claims.get("sub", "")).startswith("node:"):
            # The allocations of a revoked node count as lost, which alone does not invalidate their identities.
            alloc = snapshot.alloc(str(claims.get("nomad_allocation_id")))
            if alloc is not None and is_revoked(snapshot, alloc.node_id):
                return None
            return self._workloads.identify(snapshot, claims)
        node = snapshot.node(str(claims.get("nomad_node_id")))
        return None if node is None else self._node_principal(snapshot, node)

    def _anonymous(self, snapshot: Snapshot) -> Principal:
        rules = _rules(snapshot, [ANONYMOUS])
        if not rules:
            return NOBODY
        return Principal(
            kind="anonymous",
            rights=self._permissions.of(rules),
            accessor_id=ANONYMOUS,
            name=ANONYMOUS,
        )

    def _token_principal(self, snapshot: Snapshot, token: Token) -> Principal:
        permissions: Rights = EVERYTHING
        if token.type != MANAGEMENT:
            permissions = self._permissions.of(_rules(snapshot, policies_of(snapshot, token)))
        return Principal(
            kind="token",
            rights=permissions,
            accessor_id=token.accessor_id,
            name=token.name,
            token=token,
            expires_ns=token.expires_ns,
        )

    def _node_principal(self, snapshot: Snapshot, node: Node) -> Principal | None:
        if is_revoked(snapshot, node.id):
            return None
        return Principal(
            kind="node",
            rights=self._permissions.of([_NODE_POLICY]),
            accessor_id=node.id,
            name=node.name,
        )


def policies_of(snapshot: Snapshot, token: Token) -> list[str]:
    """Return the names of a token's policies, including those of its roles."""
    names = list(token.policies)
    for role_id in token.roles:
        role = snapshot.acl_role(role_id)
        names += [link.name for link in (role.policies if role is not None else None) or []]
    return names


def _rules(snapshot: Snapshot, names: list[str]) -> list[str]:
    """The rules of the policies that exist."""
    policies = (snapshot.acl_policy(name) for name in names)
    return [policy.rules for policy in policies if policy is not None]


def _secrets_exposed_index(snapshot: Snapshot) -> int:
    """Return the index of the last server revocation or CA rotation.

    Both follow the theft of a server or a snapshot, which has the secret of every node that had registered by then.
    """
    trust, ca = trust_state(snapshot), snapshot.node_authority()
    return max(trust.server_revoked_index, ca.create_index if ca and trust.chain else 0)
