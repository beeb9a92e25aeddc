"""Decide the next scaling step for a node pool. Pure."""

from collections.abc import Container, Mapping

from msgspec.structs import replace

from nomadpy.feature_state.node_pool_scaling.node_needs import (
    blocked_jobs,
    fits_elsewhere,
    nodes_lacking,
    removable_load,
)
from nomadpy.feature_state.node_pool_scaling.requests import (
    Pool,
    Step,
    cancel_drain,
    continue_addition,
    continue_removal,
    taken_over,
)
from nomadpy.models.autoscaling.pool_scaling import NodeAddition, NodeRemoval
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.capacity.readiness import ready_for_placements

MODEL_KEPT_S = 86_400
"""How long a removed node serves as the template for new ones. After that, the script may create different machines."""

Unneeded = Mapping[str, int]
"""When each node became underutilized, by ID."""


def decide(
    pool: Pool, unneeded: Unneeded, *, servers: Container[str], entropy: Entropy
) -> tuple[Step | None, Unneeded]:
    """Return the step, if any, and `unneeded` for the next call. servers: names of nodes that are servers too."""
    step = (
        _keep_needed_node(pool, entropy)
        or _replace_missing(pool, entropy)
        or continue_addition(pool)
        or continue_removal(pool)
        or _grow(pool, entropy)
    )
    addition = pool.scaling.addition
    if addition is not None and addition.phase != "failed":
        return step, {}
    if step is not None:
        return step, unneeded
    return _shrink(pool, unneeded, servers, entropy)


def _keep_needed_node(pool: Pool, entropy: Entropy) -> Step | None:
    """Cancel a drain when its node is needed again."""
    removal = pool.scaling.removal
    if removal is None or removal.phase != "draining":
        return None
    node = pool.snapshot.node(removal.node_id)
    if node is None or node.status != "ready" or taken_over(node, removal):
        return None
    if len(pool.present) <= pool.rules.min:
        return cancel_drain(pool, node, "the pool would drop below its minimum size")
    if _wanted_by_blocked_work(pool, node, entropy):
        return cancel_drain(pool, node, "blocked allocations need it")
    return None


def _grow(pool: Pool, entropy: Entropy) -> Step | None:
    rules, last = pool.rules, pool.scaling.addition
    limit = min(rules.max - len(pool.present), rules.max_step)
    if limit <= 0 or pool.now_ns < pool.scaling.add_after or (last and last.phase != "failed"):
        return None
    count, reason = _needed(pool, limit, entropy)
    if not count:
        return None
    if last is None:
        addition = NodeAddition(
            id=entropy.uuid(), count=count, index=pool.snapshot.index, ready=len(pool.ready)
        )
    else:
        # Keep the ID so that a broken image does not create machines without limit.
        addition = replace(last, phase="asking", count=pool.joined(last) + count)
    return pool.step(f"requesting {count} more: {reason}", "add", addition=addition)


def _replace_missing(pool: Pool, entropy: Entropy) -> Step | None:
    """If only some machines joined in time, request more. The missing ones still count toward the maximum."""
    rules, last = pool.rules, pool.scaling.addition
    if last is None or last.phase != "joining" or pool.now_ns < last.until:
        return None
    missing = last.count - pool.joined(last)
    limit = min(rules.max - len(pool.present) - missing, rules.max_step)
    if limit <= 0 or not 0 < missing < last.count:
        return None
    count, reason = _needed(pool, limit, entropy)
    if not count:
        return None
    addition = replace(last, phase="asking", count=last.count + count)
    message = f"requesting {count} more: {missing} did not join, and {reason}"
    return pool.step(message, "add", error=True, addition=addition)


def _needed(pool: Pool, limit: int, entropy: Entropy) -> tuple[int, str]:
    """Return how many more nodes the pool needs, up to `limit`, and the reason."""
    return max(
        (min(limit, pool.rules.min - len(pool.present)), "the pool is below its minimum size"),
        (_missing_nodes(pool, limit, entropy), "allocations are waiting for capacity"),
    )


def _missing_nodes(pool: Pool, limit: int, entropy: Entropy) -> int:
    blocked = blocked_jobs(pool.snapshot, pool.rules.name)
    if not blocked:
        return 0
    model = _model(pool)
    if model is None:
        # The only way to learn what the script creates is to add a first node.
        return 0 if pool.present else 1
    return nodes_lacking(pool.snapshot, blocked, model, limit, now_ns=pool.now_ns, entropy=entropy)


def _model(pool: Pool) -> Node | None:
    """Return the newest node, as the template for new ones."""
    if pool.ready:
        return max(pool.ready, key=lambda node: node.create_index)
    last = pool.scaling.last_node
    return last if last and pool.now_ns / 1e9 - last.status_updated_at < MODEL_KEPT_S else None


def _shrink(
    pool: Pool, before: Unneeded, servers: Container[str], entropy: Entropy
) -> tuple[Step | None, Unneeded]:
    rules, now_ns = pool.rules, pool.now_ns
    if sum(map(ready_for_placements, pool.ready)) <= rules.min:
        return None, {}
    loads = {
        node.id: load
        for node in pool.ready
        if node.name not in servers
        and (load := removable_load(pool.snapshot, node)) is not None
        and load <= rules.unneeded_below
    }
    since = {node_id: before.get(node_id, now_ns) for node_id in loads}
    due = [
        node
        for node in pool.ready
        if node.id in since and now_ns - since[node.id] >= rules.unneeded_ns
    ]
    if not due or pool.scaling.removal is not None or now_ns < pool.scaling.remove_after:
        return None, since
    # Empty nodes first, then round-robin: a node whose work fits nowhere else goes to the back of the queue.
    node = min(
        due,
        key=lambda candidate: (
            loads[candidate.id] > 0,
            since[candidate.id],
            loads[candidate.id],
            candidate.id,
        ),
    )
    del since[node.id]
    if _wanted_by_blocked_work(pool, node, entropy) or not fits_elsewhere(
        pool.snapshot, node, now_ns=now_ns, entropy=entropy
    ):
        return None, since
    removal = NodeRemoval(
        id=entropy.uuid(),
        node_id=node.id,
        node_name=node.name,
        until=now_ns + rules.drain_timeout_ns,
    )
    message = f"draining {node.name}: only {loads[node.id]:.0%} allocated"
    return pool.step(message, "drain", node, removal=removal), since


def _wanted_by_blocked_work(pool: Pool, node: Node, entropy: Entropy) -> bool:
    blocked = blocked_jobs(pool.snapshot, pool.rules.name)
    return bool(
        blocked
        and nodes_lacking(pool.snapshot, blocked, node, 1, now_ns=pool.now_ns, entropy=entropy)
    )
