"""Updates to existing allocations: client reports and desired transitions.

Placements and stops are in plan_results.py, and the derived counts are in derive.py.
"""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from nomadpy.models import gotime
from nomadpy.models.allocations.allocation import (
    Allocation,
    AllocDeploymentStatus,
    DesiredTransition,
)
from nomadpy.models.allocations.sizes import is_shrinking, shrunk
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state import schema
from nomadpy.state.engine import interning
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import nodes, run_files

CLIENT_STATUSES = frozenset({"pending", "running", "complete", "failed", "lost", "unknown"})


def update_from_clients(tx: Transaction, reports: Iterable[Allocation]) -> None:
    """Apply the client-owned fields: status, description, task states, network and deployment health.

    Unknown allocations have been garbage collected, and are skipped. A terminal client status is final. Server-owned fields,
    including AllocModifyIndex, do not change, unless the report completes a resize.
    """
    node_ids: dict[str, None] = {}
    for report in reports:
        existing = tx.alloc(report.id)
        if existing is None:
            continue
        node_ids[existing.node_id] = None
        if report.client_status in CLIENT_TERMINAL:
            run_files.report(tx, existing, report)
        # A client repeats this index once its tasks have the limits of that version of the allocation.
        if report.alloc_modify_index == existing.alloc_modify_index and is_shrinking(existing):
            existing = msgspec.structs.replace(shrunk(existing), alloc_modify_index=tx.index)
        tx.put(schema.ALLOCS, existing.id, _reported(tx, existing, report))
    nodes.note_alloc_updates(tx, node_ids)


def _reported(tx: Transaction, existing: Allocation, report: Allocation) -> Allocation:
    status, description = report.client_status, report.client_description
    final = existing.client_status in CLIENT_TERMINAL
    if final or status not in CLIENT_STATUSES:
        status = existing.client_status
        if report.client_status != status:
            description = existing.client_description
    return msgspec.structs.replace(
        existing,
        client_status=interning.text(status),
        client_description=interning.text(description),
        task_states=existing.task_states
        if report.task_states is None
        else interning.task_states(report.task_states),
        network_status=report.network_status or existing.network_status,
        deployment_status=_reported_health(tx, existing, report.deployment_status),
        modify_index=tx.index,
        modify_time=tx.now_ns,
    )


def _reported_health(
    tx: Transaction, existing: Allocation, report: AllocDeploymentStatus | None
) -> AllocDeploymentStatus | None:
    old = existing.deployment_status
    if report is None or report.healthy is None or not existing.deployment_id:
        return old
    if old is not None and old.healthy == report.healthy:
        return old
    return _with_health(tx, old, report.healthy, report.timestamp)


def _with_health(
    tx: Transaction, old: AllocDeploymentStatus | None, healthy: bool, timestamp: str = ZERO_TIME
) -> AllocDeploymentStatus:
    if gotime.to_ns(timestamp) == 0:
        timestamp = gotime.from_ns(tx.now_ns)
    return AllocDeploymentStatus(
        healthy=healthy,
        timestamp=timestamp,
        canary=old is not None and old.canary,
        modify_index=tx.index,
    )


def set_health(tx: Transaction, alloc: Allocation, *, healthy: bool) -> None:
    """Set an allocation's health from the server side."""
    tx.put(
        schema.ALLOCS,
        alloc.id,
        msgspec.structs.replace(
            alloc,
            deployment_status=_with_health(tx, alloc.deployment_status, healthy),
            modify_index=tx.index,
            modify_time=tx.now_ns,
        ),
    )


def end_canary(tx: Transaction, alloc: Allocation) -> None:
    """Clear the canary flag of a promoted allocation."""
    status = alloc.deployment_status
    if status is None or not status.canary:
        return
    tx.put(
        schema.ALLOCS,
        alloc.id,
        msgspec.structs.replace(
            alloc,
            deployment_status=msgspec.structs.replace(status, canary=False, modify_index=tx.index),
            modify_index=tx.index,
            alloc_modify_index=tx.index,
            modify_time=tx.now_ns,
        ),
    )


def transition(tx: Transaction, transitions: Mapping[str, DesiredTransition]) -> None:
    """Merge desired transitions into allocations. None fields keep their current value, and unknown IDs are ignored."""
    for alloc_id, transition in transitions.items():
        alloc = tx.alloc(alloc_id)
        if alloc is None:
            continue
        updates: dict[str, Any] = {
            name: value
            for name, value in msgspec.structs.asdict(transition).items()
            if value is not None
        }
        tx.put(
            schema.ALLOCS,
            alloc_id,
            msgspec.structs.replace(
                alloc,
                desired_transition=msgspec.structs.replace(
                    alloc.desired_transition or DesiredTransition(), **updates
                ),
                modify_index=tx.index,
                alloc_modify_index=tx.index,
                modify_time=tx.now_ns,
            ),
        )
