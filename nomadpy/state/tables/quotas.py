"""Writes for quotas, and the final check that a write stays within its quota.

The check runs when the log is applied, so concurrent writes and quota changes are serialized. Usage is maintained as table sums
(schema.py), so the check is a lookup.
"""

from collections.abc import Iterable

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal, server_terminal, terminal
from nomadpy.models.jobs.resources import AllocatedResources
from nomadpy.models.quotas import usage
from nomadpy.models.quotas.limits import excesses, limits
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.quotas.usage import Use
from nomadpy.models.scheduling.plan import AllocStop, Plan
from nomadpy.models.statuses import CLIENT_TERMINAL, DESIRED_TERMINAL
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads


def upsert(tx: Transaction, quotas: Iterable[QuotaSpec]) -> None:
    """Insert or replace quotas. Existing usage above a lowered limit is kept, but cannot grow."""
    for quota in quotas:
        tx.upsert(schema.QUOTAS, quota.name, quota)


def delete(tx: Transaction, names: Iterable[str]) -> None:
    """Remove quotas that no namespace has, all or none. Raises NotFoundError, InvalidRequestError."""
    for name in names:
        users = [namespace.name for namespace in tx.namespaces_of_quota(name)]
        if users:
            raise InvalidRequestError(
                f'quota "{name}" is in use by namespaces: {", ".join(users)}. Give them another one first'
            )
        if tx.delete(schema.QUOTAS, name) is None:
            raise NotFoundError("Quota not found")


def check(tx: Reads, namespace: str, more: Use, what: str, replaced: Use | None = None) -> None:
    """Raise InvalidRequestError if `more` would exceed the namespace's quota. `what` names the object in the error.

    replaced: current usage that `more` takes the place of.
    """
    quota = tx.quota_of(namespace)
    if quota is None:
        return
    released = {name: -amount for name, amount in (replaced or {}).items()}
    exceeded = excesses(limits(quota), usage.merged((tx.use_of_quota(quota.name), released)), more)
    if exceeded:
        raise InvalidRequestError(
            f'{what} does not fit into quota "{quota.name}" of namespace "{namespace}": '
            f"{', '.join(map(str, exceeded))}",
            subcode="over-quota",
        )


def over(tx: Reads, plan: Plan) -> str:
    """Return why the quota of a plan's job does not allow the plan, or ""."""
    owner = plan.tasks[0] if plan.tasks else plan.job
    quota = tx.quota_of(owner.namespace) if owner is not None and plan.placements else None
    if quota is None:
        return ""
    members = {namespace.name for namespace in tx.namespaces_of_quota(quota.name)}
    exceeded = excesses(limits(quota), tx.use_of_quota(quota.name), _change(tx, plan, members))
    return f'quota "{quota.name}": {", ".join(map(str, exceeded))}' if exceeded else ""


def _change(tx: Reads, plan: Plan, members: set[str]) -> dict[str, int]:
    """Return a plan's net change in usage in these namespaces."""
    counted: dict[int, tuple[AllocatedResources | None, int]] = {}
    finished: set[str] = set()

    def move(alloc: Allocation, delta: int) -> None:
        if alloc.namespace in members:
            # Most of a plan's allocations share one resources object.
            resources = alloc.allocated_resources
            counted[id(resources)] = (resources, counted.get(id(resources), (None, 0))[1] + delta)

    for stop in plan.stops:
        alloc = tx.alloc(stop.alloc_id)
        if alloc is not None and alloc.id not in finished and not terminal(alloc) and _ends(stop):
            finished.add(alloc.id)
            move(alloc, -1)
    for alloc in plan.placements:
        existing = tx.alloc(alloc.id)
        if existing is not None:
            if client_terminal(existing):
                continue
            if not server_terminal(existing) and existing.id not in finished:
                move(existing, -1)
        if not terminal(alloc):
            move(alloc, 1)
    total: dict[str, int] = {}
    for resources, number in counted.values():
        if number:
            for name, amount in usage.allocated(resources).items():
                total[name] = total.get(name, 0) + number * amount
    return total


def _ends(stop: AllocStop) -> bool:
    return stop.desired_status in DESIRED_TERMINAL or stop.client_status in CLIENT_TERMINAL
