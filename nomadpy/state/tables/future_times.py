"""Move stored times back to the present after a leader's clock was ahead.

`RULES` lists every replicated time that would otherwise postpone something until the wrong date. A past event moves to
now, and a deadline keeps its distance from the event that set it. The rules are an effect of `ClockRewind`, so changing
one needs a new log format.
"""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.models import gotime
from nomadpy.models.autoscaling.pool_scaling import PoolScaling
from nomadpy.models.cluster.alerts import FAULT, MAX_GRACE_S, RESTART, SETTLE_S, AlertSilence
from nomadpy.models.cluster.joining import POOL_TOKEN_TTL_NS, JoinToken
from nomadpy.models.network.certificates import StoredCertificate
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import DeploymentState
from nomadpy.runtime.units import SECOND
from nomadpy.state import schema
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.engine.transaction import Transaction

Rule = Callable[[Any, int], Any]
"""Takes a value and the current time. Returns the same object if it needs no change."""

_WEEK = 7 * 24 * 3600 * SECOND


def rewind(tx: Transaction, tables: list[str]) -> None:
    """Apply the rules of these tables."""
    for spec, rule in RULES.items():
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


def _earlier[Row: msgspec.Struct](row: Row, by_ns: int, *fields: str) -> Row:
    """A time that is not set stays so."""
    if by_ns <= 0:
        return row
    for field in fields:
        if time_ns := _time_ns(row, field):
            moved_ns = max(time_ns - by_ns, 1)
            is_text = isinstance(getattr(row, field), str)
            row = replace(row, **{field: gotime.from_ns(moved_ns) if is_text else moved_ns})
    return row


def _events(*fields: str) -> Rule:
    return _all(*map(_period, fields))


def _period(start: str, *deadlines: str) -> Rule:
    return lambda row, now_ns: _earlier(row, _time_ns(row, start) - now_ns, start, *deadlines)


def _at_most(deadline: str, longest_ns: int) -> Rule:
    """For a deadline whose start is not stored."""
    return lambda row, now_ns: _period(deadline)(row, now_ns + longest_ns)


def _all(*rules: Rule) -> Rule:
    def apply(row: Any, now_ns: int) -> Any:
        for rule in rules:
            row = rule(row, now_ns)
        return row

    return apply


def _in(field: str, rule: Rule) -> Rule:
    def apply(row: Any, now_ns: int) -> Any:
        part = getattr(row, field)
        moved = part and rule(part, now_ns)
        return row if moved is part else replace(row, **{field: moved})

    return apply


def _each(rule: Rule) -> Rule:
    def apply(parts: Any, now_ns: int) -> Any:
        if isinstance(parts, dict):
            moved = {key: rule(part, now_ns) for key, part in parts.items()}
        else:
            moved = type(parts)(rule(part, now_ns) for part in parts)
        return parts if moved == parts else moved

    return apply


def _join_token(token: JoinToken, now_ns: int) -> Any:
    return _at_most("expires_ns", POOL_TOKEN_TTL_NS if token.node_pool else _WEEK)(token, now_ns)


def _node_status(node: Node, now_ns: int) -> Node:
    now_s = now_ns // SECOND
    return replace(node, status_updated_at=now_s) if node.status_updated_at > now_s else node


def _progress_deadline(group: DeploymentState, now_ns: int) -> Any:
    return _at_most("require_progress_by", group.progress_deadline)(group, now_ns)


def _announcement(silence: AlertSilence, now_ns: int) -> AlertSilence:
    if silence.kind not in (RESTART, FAULT):
        return silence
    is_impossible = silence.end_time > now_ns + (MAX_GRACE_S + SETTLE_S) * SECOND
    return replace(silence, end_time=now_ns + SETTLE_S * SECOND) if is_impossible else silence


def _certificate_retry(row: StoredCertificate, now_ns: int) -> StoredCertificate:
    longest_ns = _WEEK if row.is_rate_limited else _WEEK // 7
    return replace(row, retry_ns=now_ns) if row.retry_ns > now_ns + longest_ns else row


def _pool_deadlines(pool: PoolScaling, now_ns: int) -> PoolScaling:
    """Every step that sets a deadline also records an event."""
    ahead_ns = max((event.time for event in pool.events), default=0) - now_ns
    if ahead_ns <= 0:
        return pool
    return replace(
        _earlier(pool, ahead_ns, "add_after", "remove_after"),
        addition=pool.addition and _earlier(pool.addition, ahead_ns, "until"),
        removal=pool.removal and _earlier(pool.removal, ahead_ns, "until"),
    )


_WRITTEN = _events("create_time", "modify_time")
_OPERATION = _events("start_time", "end_time")

RULES: dict[TableSpec[Any, Any], Rule] = {
    schema.ACL_TOKENS: _period("create_time", "expires_ns"),
    schema.ALERTS: _events("start_time", "modify_time", "clear_time"),
    schema.ALERT_CHANNELS: _events("last_delivery_time"),
    schema.ALERT_NOTICES: _events("time", "end_time"),
    schema.ALERT_SILENCES: _all(_period("start_time", "end_time"), _announcement),
    schema.ALLOCS: _all(
        _WRITTEN, _in("reschedule_tracker", _in("events", _each(_events("reschedule_time"))))
    ),
    schema.BACKUP_RECORDS: _all(
        _events("backup_time", "attempt_time"), _in("test", _events("time", "passed_time"))
    ),
    schema.DEPLOYMENTS: _all(_WRITTEN, _in("task_groups", _each(_progress_deadline))),
    schema.EVALS: _all(_period("create_time", "wait_until"), _events("modify_time")),
    schema.HOST_VOLUMES: _all(
        _WRITTEN,
        _events("last_backup_time", "last_scheduled_time"),
        _in("operation", _OPERATION),
        _in("last_failover", _OPERATION),
    ),
    schema.IMAGES: _events("push_time", "unused_since", "backup_time"),
    schema.JOB_HEALTH: _all(_events("modify_time"), _in("health", _events("since"))),
    schema.JOIN_TOKENS: _join_token,
    schema.NODES: _all(
        _node_status, _in("drain_strategy", _period("started_at", "force_deadline"))
    ),
    schema.ONE_TIME_TOKENS: _at_most("expires_ns", 600 * SECOND),
    schema.PERIODIC_LAUNCHES: min,
    schema.POOL_SCALING: _all(_pool_deadlines, _in("events", _each(_events("time")))),
    schema.RELEASES: _in(
        "release", _all(_period("modify_time", "watch_until"), _events("submit_time"))
    ),
    schema.ROOT_KEYS: _all(_period("create_time", "publish_time"), _events("retired_time")),
    schema.SCALING_EVENTS: _each(_each(_events("time"))),
    schema.SERVICE_FAULTS: _in("status", _period("start_time", "end_time")),
    schema.TASK_USAGE: _events("oom_ns", "offered_ns"),
    schema.WEB_CERTIFICATES: _certificate_retry,
}
