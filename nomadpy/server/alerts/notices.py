"""Decide which messages each channel is owed. Pure.

A channel has one stored notice per incident instead of a queue, so a receiver that was down gets only the latest news.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERT_CHANNELS, ALERT_NOTICES, ALERTS
from nomadpy.models.cluster.alerts import (
    LOST_HOST,
    WITHOUT_ALERTS,
    Alert,
    Notice,
    NoticeKey,
    StoredChannel,
)
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.server.kernel.problems import HOUR, MINUTE, by_urgency
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select, values

MAX_DESCRIBED = 10
MAX_ENDED = 100
"""The undelivered messages about past incidents that a channel keeps."""
FOLLOW_UP_NS = HOUR
"""A problem that joined an incident after its message is announced if it lasts this long."""

Changes = Iterator[tuple[NoticeKey, Notice | None]]


def notice_changes(state: Snapshot, now_ns: int) -> Changes:
    """Yield the notices to store, and None for those to drop."""
    by_scope: dict[str, list[Alert]] = {}
    for alert in sorted(values(state.rows(ALERTS)), key=by_urgency):
        for scope in (ALL_NAMESPACES, alert.namespace):
            by_scope.setdefault(scope, []).append(alert)
    for channel in values(state.rows(ALERT_CHANNELS)):
        if channel.type not in WITHOUT_ALERTS:
            notices = select(state.rows(ALERT_NOTICES), "channel", channel.key)
            yield from _channel_notices(
                channel, by_scope.get(channel.namespace, ()), notices, now_ns
            )


def _channel_notices(
    channel: StoredChannel, alerts: Sequence[Alert], notices: Sequence[Notice], now_ns: int
) -> Changes:
    incidents: dict[str, list[Alert]] = {}
    can_read_logs = not channel.restricted or channel.can_read_logs is True
    for alert in alerts:
        if alert.kind not in channel.hidden_kinds and not _concerns_channel(alert, channel):
            # Alertmanager does its own grouping.
            incidents.setdefault(
                alert.id if channel.type == "alertmanager" else alert.incident, []
            ).append(alert.for_reader(can_read_logs=can_read_logs))
    known = {notice.incident: notice for notice in notices}
    for incident, members in incidents.items():
        unsilenced, previous = _unsilenced(members, channel), known.get(incident)
        if unsilenced and _has_changes(unsilenced, previous, now_ns):
            notice = Notice(
                channel=channel.key,
                incident=incident,
                alerts=tuple(unsilenced[:MAX_DESCRIBED]),
                alert_ids=tuple(alert.id for alert in unsilenced),
                severity=unsilenced[0].severity,
                time=now_ns,
                revision=previous.revision + 1 if previous else 1,
            )
            yield notice.key, notice
    current = {alert.id for alert in alerts}
    for notice in notices:
        if notice.incident in incidents or notice.end_time:
            continue
        # A problem that moved to an incident of its own is not resolved.
        if finished := tuple(alert for alert in notice.alerts if alert.id not in current):
            ids = tuple(key for key in notice.alert_ids if key not in current)
            yield (
                notice.key,
                replace(
                    notice,
                    alerts=finished,
                    alert_ids=ids,
                    end_time=now_ns,
                    revision=notice.revision + 1,
                ),
            )
    past = [notice for notice in notices if notice.end_time and notice.incident not in incidents]
    for notice in sorted(past, key=lambda notice: notice.end_time)[:-MAX_ENDED]:
        yield notice.key, None


def _concerns_channel(alert: Alert, channel: StoredChannel) -> bool:
    return (alert.namespace or ALL_NAMESPACES, alert.subject) == (
        channel.namespace,
        f"channel/{channel.name}",
    )


def _unsilenced(members: Sequence[Alert], channel: StoredChannel) -> list[Alert]:
    hosts = [alert for alert in members if alert.kind in LOST_HOST]
    if hosts and all(alert.silenced_until for alert in hosts):
        return []
    return [
        alert
        for alert in members
        if not (alert.silenced_until or alert.clear_time)
        and channel.min_severity in ("warning", alert.severity)
    ]


def _has_restarted(alert: Alert, previous: Notice, now_ns: int) -> bool:
    """Return whether errors or slowness have been back for a minute under a later release than the last message named."""
    is_about_requests = alert.kind in ("ingress-errors", "ingress-slow")
    is_announced = is_about_requests and alert.id in previous.alert_ids
    return is_announced and previous.time < alert.start_time <= now_ns - MINUTE


def _has_changes(alerts: Sequence[Alert], previous: Notice | None, now_ns: int) -> bool:
    if (
        previous is None
        or previous.end_time
        or (previous.severity, alerts[0].severity) == ("warning", "critical")
    ):
        return True
    if any(_has_restarted(alert, previous, now_ns) for alert in alerts):
        return True
    announced = set(previous.alert_ids)
    return any(
        alert.id not in announced and now_ns - alert.start_time >= FOLLOW_UP_NS for alert in alerts
    )
