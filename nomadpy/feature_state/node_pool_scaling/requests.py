"""Advance a request to add or remove nodes through its phases. Pure; decide.py decides when to start one.

Addition: asking -> joining -> done or failed.

Removal: draining -> asking -> leaving -> done. A failure returns to asking.

Each phase is committed to the log before it is acted on, so the script is called at least once per request, always
with the request's ID. An addition keeps its ID until all of its machines have joined, so machines that never join
count toward the pool's maximum.
"""

from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.node_pool_scaling.state import pool_scaling
from nomadpy.models.allocations.terminal_status import client_terminal
from nomadpy.models.autoscaling.pool_scaling import (
    NodeAddition,
    NodeRemoval,
    PoolScaling,
    PoolScalingEvent,
)
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.backoff import doubled
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.snapshot import Snapshot

DRAIN_MARK = "autoscaler_request"
"""The drain metadata key that holds the removal's ID."""
EVENTS_KEPT = 30
LONGEST_BACKOFF_NS = 1800 * SECOND


class PoolRules(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for one pool, documented in config/autoscaler.py."""

    name: str
    command: tuple[str, ...]
    min: int
    max: int
    max_step: int
    unneeded_below: float
    interval_ns: int
    cooldown_ns: int
    unneeded_ns: int
    timeout_ns: int
    node_timeout_ns: int
    drain_timeout_ns: int


Action = Literal["", "add", "remove", "drain", "undrain", "purge"]


class Step(msgspec.Struct, frozen=True):
    """The next state, whose latest event describes the step.

    action: `add` and `remove` call the script after the state is written; the others update `node` in the same log
    entry.
    """

    scaling: PoolScaling
    action: Action = ""
    node: Node | None = None


class Pool:
    """A pool at one point in time. `present` lists its nodes that are not down."""

    def __init__(self, snapshot: Snapshot, rules: PoolRules, now_ns: int) -> None:
        self.snapshot = snapshot
        self.rules = rules
        self.now_ns = now_ns
        self.scaling = pool_scaling(snapshot, rules.name)
        self.present = [
            node for node in snapshot.nodes_by_pool(rules.name) if node.status != "down"
        ]
        self.ready = [node for node in self.present if node.status == "ready"]

    def step(
        self,
        message: str,
        action: Action = "",
        node: Node | None = None,
        *,
        error: bool = False,
        **changes: Any,
    ) -> Step:
        """A step that changes these fields of the state."""
        event = PoolScalingEvent(time=self.now_ns, message=message, error=error)
        events = (event, *self.scaling.events)[:EVENTS_KEPT]
        return Step(replace(self.scaling, events=events, **changes), action, node)

    def joined(self, addition: NodeAddition) -> int:
        """How many nodes have become ready since a request: new ones, or known ones that were down."""
        new = sum(node.create_index > addition.index for node in self.ready)
        return max(new, len(self.ready) - addition.ready)

    def after_cooldown(self) -> int:
        """When a cooldown that begins now ends."""
        return self.now_ns + self.rules.cooldown_ns

    def after_backoff(self, failures: int) -> int:
        """When to try again after one more failure: the cooldown, doubled for each earlier one."""
        first_ns = max(self.rules.cooldown_ns, self.rules.interval_ns)
        return self.now_ns + max(first_ns, int(doubled(first_ns, LONGEST_BACKOFF_NS, failures)))


def continue_addition(pool: Pool) -> Step | None:
    """Return the next step of the current addition, or None if there is none or it is waiting."""
    addition = pool.scaling.addition
    if addition is None:
        return None
    joined = pool.joined(addition)
    description = f"{min(joined, addition.count)} of {addition.count} nodes joined"
    if joined >= addition.count:
        after = pool.after_cooldown()
        return pool.step(description, addition=None, add_after=after, remove_after=after)
    if addition.phase == "asking":
        return pool.step("retrying the request: the outcome of the last attempt is unknown", "add")
    if addition.phase == "joining" and pool.now_ns >= addition.until:
        reason = f"only {description} within node_timeout; the rest count toward max until you delete them"
        # If the script creates working nodes, retry without backoff.
        return _addition_failed(pool, replace(addition, failures=0) if joined else addition, reason)
    return None


def _addition_failed(pool: Pool, addition: NodeAddition, reason: str) -> Step:
    failed = replace(addition, phase="failed", failures=addition.failures + 1)
    return pool.step(
        reason, error=True, addition=failed, add_after=pool.after_backoff(addition.failures)
    )


def continue_removal(pool: Pool) -> Step | None:
    """Return the next step of the current removal, or None if there is none or it is waiting."""
    removal = pool.scaling.removal
    if removal is None:
        return None
    node, name = pool.snapshot.node(removal.node_id), removal.node_name
    if node is None:
        return pool.step(f"{name} was purged", removal=None, remove_after=pool.after_cooldown())
    if taken_over(node, removal) or node.node_pool != pool.rules.name:
        return pool.step(
            f"keeping {name}: an operator modified it",
            removal=None,
            remove_after=pool.after_cooldown(),
        )
    due = pool.now_ns >= removal.until
    empty = node.drain_strategy is None and all(
        map(client_terminal, pool.snapshot.allocs_by_node(node.id))
    )
    if not empty:
        overdue = due and removal.phase == "draining"
        return (
            cancel_drain(pool, node, "it did not finish draining within drain_timeout", error=True)
            if overdue
            else None
        )
    if removal.phase == "leaving":
        return _leaving(pool, removal, node)
    if removal.phase == "draining" or due:
        updated = replace(removal, phase="asking", until=0)
        return pool.step(
            f"{name} is drained; requesting its removal", "remove", node, removal=updated
        )
    return None


def taken_over(node: Node, removal: NodeRemoval) -> bool:
    """Whether an operator has canceled the removal, by making the node eligible or changing its drain."""
    if node.scheduling_eligibility == "eligible":
        return True
    # Later drains may be the agent's own, as it shuts down.
    if removal.phase != "draining":
        return False
    drain = node.last_drain
    return (
        drain is None
        or drain.status == "canceled"
        or (drain.meta or {}).get(DRAIN_MARK) != removal.id
    )


def _leaving(pool: Pool, removal: NodeRemoval, node: Node) -> Step | None:
    # An agent that is purged while it runs registers again, as an eligible node.
    if node.status == "down":
        model = replace(node, secret_id="", events=None)
        return pool.step(
            f"{node.name} was removed",
            "purge",
            node,
            removal=None,
            last_node=model,
            remove_after=pool.after_cooldown(),
        )
    if pool.now_ns >= removal.until:
        return _removal_failed(pool, removal, f"{node.name} did not go down within node_timeout")
    return None


def _removal_failed(pool: Pool, removal: NodeRemoval, reason: str) -> Step:
    """The node stays ineligible, because the failed call may still shut down the machine."""
    retry = replace(
        removal,
        phase="asking",
        until=pool.after_backoff(removal.failures),
        failures=removal.failures + 1,
    )
    return pool.step(reason, error=True, removal=retry)


def cancel_drain(pool: Pool, node: Node, why: str, *, error: bool = False) -> Step:
    """Cancel a removal before the script has been called."""
    return pool.step(
        f"keeping {node.name}: {why}",
        "undrain",
        node,
        error=error,
        removal=None,
        remove_after=pool.after_cooldown(),
    )


def after_script(pool: Pool, action: Action, failure: str) -> Step | None:
    """Record a call's outcome; `failure` is "" on success. Return None if the pool has since been deleted."""
    addition, removal = pool.scaling.addition, pool.scaling.removal
    until = pool.now_ns + pool.rules.node_timeout_ns
    if action == "add" and addition is not None:
        if failure:
            return _addition_failed(pool, addition, f"failed to add nodes: {failure}")
        return pool.step(
            "waiting for the nodes to join",
            addition=replace(addition, phase="joining", until=until),
        )
    if action == "remove" and removal is not None:
        if failure:
            return _removal_failed(
                pool, removal, f"failed to remove {removal.node_name}: {failure}"
            )
        return pool.step(
            f"waiting for {removal.node_name} to go down",
            removal=replace(removal, phase="leaving", until=until),
        )
    return None
