"""Resolve a workload identity (JWT) to its task and permissions."""

from typing import Any

from nomadpy.acl.permission_cache import SharedRights
from nomadpy.acl.permissions import Rights
from nomadpy.acl.principal import Principal
from nomadpy.acl.workload import Workload, WorkloadRights
from nomadpy.models.access.acl import Policy
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.stack_meta import is_converted
from nomadpy.models.statuses import CLIENT_ENDED
from nomadpy.pki.identity import verify_identity
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import ConfigError, PermissionDeniedError
from nomadpy.server.kernel.core import Core
from nomadpy.state.engine.snapshot import Snapshot

MAX_KEPT = 10_000
"""The size of the caches for verified identities and task permissions."""


class Workloads:
    """Caches verified signatures, because verification takes about 0.1 ms."""

    def __init__(self, core: Core, keyring: Keyring, shared: SharedRights) -> None:
        self._core = core
        self._keyring = keyring
        self._shared = shared
        self._keys: object = None
        self._claims: dict[str, dict[str, Any]] = {}
        # One object per permission set, so that callers with the same permissions share responses.
        self._permissions: dict[tuple[Workload, Rights], Rights] = {}

    def identify(self, snapshot: Snapshot, claims: dict[str, Any]) -> Principal | None:
        """Return the task that an identity belongs to, or None if its allocation is terminal."""
        alloc = snapshot.alloc(str(claims.get("nomad_allocation_id")))
        if alloc is None or alloc.client_status in CLIENT_ENDED:
            return None
        workload = _workload(alloc, claims)
        rules = [policy.rules for policy in bound_policies(snapshot, workload)]
        return Principal(
            kind="workload",
            rights=self._permissions_of(workload, self._shared.of(rules)),
            accessor_id=alloc.id,
            name=f"{workload.job_id}/{workload.group}/{workload.task}",
            claims=claims,
            expires_ns=int(claims.get("exp", 0)) * 1_000_000_000,
        )

    def verified(self, snapshot: Snapshot, token: str) -> dict[str, Any] | None:
        """Return an identity's claims, or None if it has expired or was not signed by this cluster."""
        keys = snapshot.tables["root_keys"]
        if keys is not self._keys or len(self._claims) >= MAX_KEPT:
            self._keys = keys
            self._claims.clear()
        now_ns = self._core.clock.now_ns()
        known = self._claims.get(token)
        if known is not None and ("exp" not in known or now_ns < known["exp"] * 1_000_000_000):
            return known
        try:
            opened = (self._keyring.open(key) for key in snapshot.root_keys())
            claims = verify_identity(token, opened, now_ns=now_ns)
        except PermissionDeniedError, ConfigError:
            return None
        self._claims[token] = claims
        return claims

    def _permissions_of(self, workload: Workload, policies: Rights) -> Rights:
        key = (workload, policies)
        known = self._permissions.get(key)
        if known is None:
            if len(self._permissions) >= MAX_KEPT:
                self._permissions.clear()
            known = self._permissions[key] = WorkloadRights(workload, policies)
        return known


def policies_of_task(snapshot: Snapshot, principal: Principal) -> list[Policy]:
    """Return the policies bound to the calling task, or [] for other callers."""
    alloc = snapshot.alloc(principal.accessor_id) if principal.kind == "workload" else None
    if alloc is None or principal.claims is None:
        return []
    return bound_policies(snapshot, _workload(alloc, principal.claims))


def bound_policies(snapshot: Snapshot, workload: Workload) -> list[Policy]:
    """The policies that are bound to a task, its group, its job or its namespace."""
    scopes = {(workload.namespace, workload.job_id), (workload.namespace, "")}
    return [
        policy
        for scope in scopes
        for policy in snapshot.acl_policies_by_job(*scope)
        if workload.has(policy.job_acl)
    ]


def _workload(alloc: Allocation, claims: dict[str, Any]) -> Workload:
    task = str(claims.get("nomad_task", ""))
    parent = alloc.job.parent_id if alloc.job is not None else ""
    converted = alloc.job is not None and is_converted(alloc.job.meta)
    return Workload(alloc.namespace, parent or alloc.job_id, alloc.task_group, task, converted)
