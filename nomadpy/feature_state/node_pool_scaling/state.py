"""The state of node pool scaling: each pool's requests in flight and recent events."""

import msgspec
from msgspec.structs import replace

from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.commands.nodes import NodeDrain
from nomadpy.fsm.handlers.nodes import apply_node_drain
from nomadpy.models.autoscaling.pool_scaling import PoolScaling
from nomadpy.runtime.errors import ConflictError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import nodes
from nomadpy.state.tables.future_times import all_of, each, earlier, events, within
from nomadpy.state.tables.nodes import existing_node

POOL_SCALING: TableSpec[str, PoolScaling] = TableSpec(
    "pool_scaling", key_type=str, row_type=PoolScaling, first_index=1
)


class PoolScalingSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=82):
    """Record a step in a pool's scaling, with its node change. `node_indexes` are the modify indexes that it depends on."""

    scaling: PoolScaling
    node_indexes: dict[str, int] = {}
    drain: NodeDrain | None = None
    purge: str = ""


def pool_scaling(reads: Reads, name: str) -> PoolScaling:
    """Return the progress of a pool's scaling; empty before its first request."""
    return reads.rows(POOL_SCALING).get(name) or PoolScaling(pool=name)


def set_pool_scaling(tx: Transaction, scaling: PoolScaling, node_indexes: dict[str, int]) -> None:
    """Store the progress of a pool's scaling. Raises ConflictError if it, or one of these nodes, has another modify index."""
    stale = any(
        existing_node(tx, node_id).modify_index != index
        for node_id, index in sorted(node_indexes.items())
    )
    if stale or pool_scaling(tx, scaling.pool).modify_index != scaling.modify_index:
        raise ConflictError(f'node pool "{scaling.pool}" changed while its scaling was decided')
    tx.put(POOL_SCALING, scaling.pool, msgspec.structs.replace(scaling, modify_index=tx.index))


def apply_pool_scaling_set(tx: Transaction, c: PoolScalingSet) -> None:
    set_pool_scaling(tx, c.scaling, c.node_indexes)
    if c.drain is not None:
        apply_node_drain(tx, c.drain)
    if c.purge:
        nodes.deregister(tx, [c.purge])


def _pool_deadlines(pool: PoolScaling, now_ns: int) -> PoolScaling:
    """Every step that sets a deadline also records an event."""
    ahead_ns = max((event.time for event in pool.events), default=0) - now_ns
    if ahead_ns <= 0:
        return pool
    return replace(
        earlier(pool, ahead_ns, "add_after", "remove_after"),
        addition=pool.addition and earlier(pool.addition, ahead_ns, "until"),
        removal=pool.removal and earlier(pool.removal, ahead_ns, "until"),
    )


def _forget_pool(tx: Transaction, name: str) -> None:
    tx.delete(POOL_SCALING, name)


STATE = StateModule(
    tables=(POOL_SCALING,),
    handlers=(apply_pool_scaling_set,),
    time_rules={
        POOL_SCALING: all_of(_pool_deadlines, within("events", each(events("time")))),
    },
    hooks=Hooks(on_pool_delete=(_forget_pool,)),
)
