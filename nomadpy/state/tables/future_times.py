"""Move stored times back to the present after a leader's clock was ahead.

The state modules' `time_rules` list every replicated time that would otherwise postpone something until the wrong date. A past event moves to
now, and a deadline keeps its distance from the event that set it. The rules are an effect of `ClockRewind`, so changing
one needs a new log format.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.models import gotime
from nomadpy.models.cluster.joining import POOL_TOKEN_TTL_NS, JoinToken
from nomadpy.models.cluster.restarts import MAX_GRACE_S, SETTLE_S
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.runtime.units import SECOND
from nomadpy.state import schema
from nomadpy.state.engine.modules import TimeRule
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction

WEEK = 7 * 24 * 3600 * SECOND


def rewind(tx: Transaction, tables: list[str]) -> None:
    """Apply the rules of these tables."""
    for spec, rule in tx.schema.time_rules.items():
        if spec.name not in tables:
            continue
        for key in list(tx.rows(spec).keys()):
            row = tx.rows(spec).get(key)
            if (moved := rule(row, tx.now_ns)) is not row:
                if hasattr(moved, "modify_index"):
                    moved = replace(moved, modify_index=tx.index)
                tx.put(spec, key, moved)


def _time_ns(row: msgspec.Struct, field: str) -> int:
    value = getattr(row, field)
    return gotime.to_ns(value) if isinstance(value, str) else value or 0


def earlier[Row: msgspec.Struct](row: Row, by_ns: int, *fields: str) -> Row:
    """Move these times back. A time that is not set stays so."""
    if by_ns <= 0:
        return row
    for field in fields:
        if time_ns := _time_ns(row, field):
            moved_ns = max(time_ns - by_ns, 1)
            is_text = isinstance(getattr(row, field), str)
            row = replace(row, **{field: gotime.from_ns(moved_ns) if is_text else moved_ns})
    return row


def events(*fields: str) -> TimeRule:
    """Return a rule for the times of past events."""
    return all_of(*map(period, fields))


def period(start: str, *deadlines: str) -> TimeRule:
    """Return a rule for an event and the deadlines that it set."""
    return lambda row, now_ns: earlier(row, _time_ns(row, start) - now_ns, start, *deadlines)


def at_most(deadline: str, longest_ns: int) -> TimeRule:
    """Return a rule for a deadline whose start is not stored."""
    return lambda row, now_ns: period(deadline)(row, now_ns + longest_ns)


def all_of(*rules: TimeRule) -> TimeRule:
    """Return a rule that applies these in order."""

    def apply(row: Any, now_ns: int) -> Any:
        for rule in rules:
            row = rule(row, now_ns)
        return row

    return apply


def within(field: str, rule: TimeRule) -> TimeRule:
    """Return a rule for the value of one field."""

    def apply(row: Any, now_ns: int) -> Any:
        part = getattr(row, field)
        moved = part and rule(part, now_ns)
        return row if moved is part else replace(row, **{field: moved})

    return apply


def each(rule: TimeRule) -> TimeRule:
    """Return a rule for a collection."""

    def apply(parts: Any, now_ns: int) -> Any:
        if isinstance(parts, dict):
            moved = {key: rule(part, now_ns) for key, part in parts.items()}
        else:
            moved = type(parts)(rule(part, now_ns) for part in parts)
        return parts if moved == parts else moved

    return apply


def _join_token(token: JoinToken, now_ns: int) -> Any:
    return at_most("expires_ns", POOL_TOKEN_TTL_NS if token.node_pool else WEEK)(token, now_ns)


def _node_status(node: Node, now_ns: int) -> Node:
    now_s = now_ns // SECOND
    return replace(node, status_updated_at=now_s) if node.status_updated_at > now_s else node


def _progress_deadline(group: DeploymentState, now_ns: int) -> Any:
    return at_most("require_progress_by", group.progress_deadline)(group, now_ns)


def grace_period(row: Any, now_ns: int) -> Any:
    """Return an announcement that ends soon, if its end is further away than any grace period lasts."""
    is_impossible = row.end_time > now_ns + (MAX_GRACE_S + SETTLE_S) * SECOND
    return replace(row, end_time=now_ns + SETTLE_S * SECOND) if is_impossible else row


_WRITTEN = events("create_time", "modify_time")
_OPERATION = events("start_time", "end_time")

RULES: dict[TableSpec[Any, Any], TimeRule] = {
    schema.ACL_TOKENS: period("create_time", "expires_ns"),
    schema.ALLOCS: all_of(
        _WRITTEN, within("reschedule_tracker", within("events", each(events("reschedule_time"))))
    ),
    schema.DEPLOYMENTS: all_of(_WRITTEN, within("task_groups", each(_progress_deadline))),
    schema.EVALS: all_of(period("create_time", "wait_until"), events("modify_time")),
    schema.HOST_VOLUMES: all_of(
        _WRITTEN,
        events("last_backup_time", "last_scheduled_time"),
        within("operation", _OPERATION),
        within("last_failover", _OPERATION),
    ),
    schema.JOB_HEALTH: all_of(events("modify_time"), within("health", events("since"))),
    schema.JOIN_TOKENS: _join_token,
    schema.NODES: all_of(
        _node_status, within("drain_strategy", period("started_at", "force_deadline"))
    ),
    schema.ONE_TIME_TOKENS: at_most("expires_ns", 600 * SECOND),
    schema.PERIODIC_LAUNCHES: min,
    schema.RESTARTS: all_of(period("start_time", "end_time"), grace_period),
    schema.ROOT_KEYS: all_of(period("create_time", "publish_time"), events("retired_time")),
    schema.SCALING_EVENTS: each(each(events("time"))),
}
