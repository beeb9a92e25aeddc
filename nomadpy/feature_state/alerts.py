"""The state of alerts, channels, their pending messages, and silences."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from nomadpy.fsm.commands import RestartAnnounce
from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.conditions import CONDITIONS_FORMAT
from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.alerts import (
    FAULT,
    RESTART,
    RUNS_CHANNEL,
    Alert,
    AlertSilence,
    Notice,
    NoticeKey,
    ScopedName,
    StoredChannel,
)
from nomadpy.models.cluster.restarts import RESTARTS_FORMAT, AnnouncedRestart
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, select, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import RESTARTS
from nomadpy.state.tables import restarts, run_notices
from nomadpy.state.tables.future_times import all_of, events, grace_period, period
from nomadpy.state.tables.operator import retire_rekeyed

MAX_CHANNELS = 10
MAX_SILENCES = 100
"""Both are per namespace."""


ALERTS: TableSpec[str, Alert] = TableSpec(
    "alerts",
    key_type=str,
    row_type=Alert,
    indexes={
        "failing_requests": lambda row: row.namespace if row.kind == "ingress-errors" else None,
        "broken_tunnel": lambda row: (
            (row.kind == "tunnel-broken" and row.severity == "critical" and not row.clear_time)
            or None
        ),
    },
)
ALERT_CHANNELS: TableSpec[ScopedName, StoredChannel] = TableSpec(
    "alert_channels",
    key_type=ScopedName,
    row_type=StoredChannel,
    indexes={"namespace": lambda row: row.namespace, "root_key": lambda row: row.sealed.key_id},
)
ALERT_NOTICES: TableSpec[NoticeKey, Notice] = TableSpec(
    "alert_notices",
    key_type=NoticeKey,
    row_type=Notice,
    indexes={"channel": lambda row: row.channel},
)
ALERT_SILENCES: TableSpec[ScopedName, AlertSilence] = TableSpec(
    "alert_silences",
    key_type=ScopedName,
    row_type=AlertSilence,
    indexes={"namespace": lambda row: row.namespace},
)


class AlertsUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=114):
    """Store alerts by ID. None resolves one."""

    changes: list[tuple[str, Alert | None]]


class AlertNoticesUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=115):
    """Queue messages. None drops one."""

    changes: list[tuple[NoticeKey, Notice | None]]


class AlertDelivery(Command, frozen=True, kw_only=True, omit_defaults=True, tag=116):
    """Record the revision of each incident that a channel accepted, or why it failed."""

    channel: ScopedName
    revisions: dict[str, int] = {}
    error: str = ""


class AlertChannelSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=117):
    """Store or delete a channel. With `replaces`, nothing happens unless that is still its encrypted URL."""

    key: ScopedName
    channel: StoredChannel | None = None
    replaces: Sealed | None = None


class AlertSilenceSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=118):
    """Store or delete a silence. Expired silences are deleted too."""

    key: ScopedName
    silence: AlertSilence | None = None


class RunNoticesSent(Command, frozen=True, kw_only=True, omit_defaults=True, tag=133):
    """Record which results a channel accepted. The one that `failed` with `error` moves to the end of the queue."""

    channel: tuple[str, str]
    delivered: list[str] = []
    failed: str = ""
    error: str = ""


def update(tx: Transaction, changes: Iterable[tuple[str, Alert | None]]) -> None:
    """Store and delete alerts."""
    for alert_id, alert in changes:
        if alert is None:
            tx.delete(ALERTS, alert_id)
        else:
            tx.put(ALERTS, alert_id, alert)


def update_notices(tx: Transaction, changes: Iterable[tuple[NoticeKey, Notice | None]]) -> None:
    """Store and delete notices, except those of a channel that was deleted in the meantime."""
    for key, notice in changes:
        if notice is None:
            tx.delete(ALERT_NOTICES, key)
        elif tx.rows(ALERT_CHANNELS).get(notice.channel):
            tx.put(ALERT_NOTICES, key, notice)


def record_delivery(
    tx: Transaction, key: ScopedName, revisions: Mapping[str, int], error: str
) -> None:
    """Record an attempt. A notice is deleted once the end of its incident is delivered."""
    if (channel := tx.rows(ALERT_CHANNELS).get(key)) is None:
        return
    time = channel.last_delivery_time if error else tx.now_ns
    tx.put(ALERT_CHANNELS, key, replace(channel, error=error, last_delivery_time=time))
    for incident, revision in revisions.items():
        notice = tx.rows(ALERT_NOTICES).get((*key, incident))
        if notice and notice.end_time and notice.revision == revision:
            tx.delete(ALERT_NOTICES, notice.key)
        elif notice:
            tx.put(ALERT_NOTICES, notice.key, replace(notice, delivered=revision))


def set_channel(tx: Transaction, channel: StoredChannel, replaces: Sealed | None) -> None:
    """Store a channel. It inherits the messages of the one that it replaces, if that was entitled to the same ones."""
    stored, root = tx.rows(ALERT_CHANNELS).get(channel.key), tx.active_root_key()
    if replaces and (stored is None or stored.sealed != replaces):
        return
    if root is None or root.key_id != channel.sealed.key_id:
        raise ConflictError("the root key was rotated at the same time; try again")
    if stored is None:
        count = tx.rows(ALERT_CHANNELS).count("namespace", channel.namespace)
        _check_limit(tx, channel.namespace, count, MAX_CHANNELS, "channels")
    elif (stored.type, stored.hidden_kinds) != (channel.type, channel.hidden_kinds):
        _delete_notices(tx, channel.key)
    if not replaces and tx.log_format() >= CONDITIONS_FORMAT:
        channel = replace(channel, modify_index=tx.index)
    tx.put(ALERT_CHANNELS, channel.key, channel)
    retire_rekeyed(tx)


def delete_channel(tx: Transaction, key: ScopedName) -> None:
    """Delete a channel and its messages. Raises NotFoundError."""
    if tx.delete(ALERT_CHANNELS, key) is None:
        raise not_found("channel", key)
    _delete_notices(tx, key)
    retire_rekeyed(tx)


def set_silence(tx: Transaction, key: ScopedName, silence: AlertSilence | None) -> None:
    """Store or delete a silence."""
    if silence and silence.kind == RESTART and tx.log_format() >= RESTARTS_FORMAT:
        # The upgrade was finalized after this was proposed.
        restarts.announce(tx, silence.as_restart())
        return
    if tx.delete(ALERT_SILENCES, key) is None and silence is None:
        raise not_found("silence", key)
    for other in list(values(tx.rows(ALERT_SILENCES))):
        if other.end_time <= tx.now_ns:
            tx.delete(ALERT_SILENCES, (other.namespace, other.id))
    if silence:
        count = tx.rows(ALERT_SILENCES).count("namespace", key[0])
        _check_limit(tx, key[0], count, MAX_SILENCES, "silences")
        tx.put(ALERT_SILENCES, key, silence)


def restart_command(reads: Reads, restart: AnnouncedRestart) -> RestartAnnounce | AlertSilenceSet:
    """Return the command that stores an announced restart. Upgrades announce restarts before they are finalized."""
    if reads.log_format() >= RESTARTS_FORMAT:
        return RestartAnnounce(restart=restart)
    return AlertSilenceSet(
        key=(ALL_NAMESPACES, restart.id), silence=AlertSilence.of_restart(restart)
    )


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's channels and silences, so that a new one with its name does not inherit them."""
    for key in list(tx.rows(ALERT_CHANNELS).members("namespace", namespace)):
        delete_channel(tx, key)
    for key in list(tx.rows(ALERT_SILENCES).members("namespace", namespace)):
        tx.delete(ALERT_SILENCES, key)


def not_found(noun: str, key: ScopedName) -> NotFoundError:
    """Return the error for a missing channel or silence."""
    return NotFoundError(
        f'{noun} "{key[1]}" not found in namespace "{key[0]}"; pass the -namespace that `nomadpy alerts {noun} list` shows'
    )


def _delete_notices(tx: Transaction, channel: ScopedName) -> None:
    for key in list(tx.rows(ALERT_NOTICES).members("channel", channel)):
        tx.delete(ALERT_NOTICES, key)


def _check_limit(tx: Transaction, namespace: str, count: int, limit: int, noun: str) -> None:
    if namespace != ALL_NAMESPACES and tx.namespace(namespace) is None:
        raise InvalidRequestError(f'namespace "{namespace}" does not exist')
    if count >= limit:
        raise InvalidRequestError(f"the limit is {limit} {noun} per namespace; delete one first")


def apply_alerts_update(tx: Transaction, c: AlertsUpdate) -> None:
    update(tx, c.changes)


def apply_alert_notices_update(tx: Transaction, c: AlertNoticesUpdate) -> None:
    update_notices(tx, c.changes)


def apply_alert_delivery(tx: Transaction, c: AlertDelivery) -> None:
    record_delivery(tx, c.channel, c.revisions, c.error)


def apply_alert_channel_set(tx: Transaction, c: AlertChannelSet) -> None:
    if c.channel is None:
        delete_channel(tx, c.key)
    else:
        set_channel(tx, c.channel, c.replaces)


def apply_alert_silence_set(tx: Transaction, c: AlertSilenceSet) -> None:
    set_silence(tx, c.key, c.silence)


def apply_run_notices_sent(tx: Transaction, c: RunNoticesSent) -> None:
    run_notices.record_attempts(tx, c.delivered, c.failed)
    record_delivery(tx, c.channel, {}, c.error)


def channel_of(reads: Reads, key: ScopedName) -> StoredChannel | None:
    """Return the channel if it exists and accepts results."""
    channel = reads.rows(ALERT_CHANNELS).get(key)
    return channel if channel is not None and channel.type == RUNS_CHANNEL else None


def _announcement(silence: AlertSilence, now_ns: int) -> AlertSilence:
    return grace_period(silence, now_ns) if silence.kind in (RESTART, FAULT) else silence


def _expected_absences(reads: Reads) -> list[AnnouncedRestart]:
    """A host with a fault counts as restarting."""
    silences = select(reads.rows(ALERT_SILENCES), "namespace", ALL_NAMESPACES)
    return [silence.as_restart() for silence in silences if silence.kind in (RESTART, FAULT)]


def _move_restarts(tx: Transaction) -> None:
    for silence in select(tx.rows(ALERT_SILENCES), "namespace", ALL_NAMESPACES):
        if silence.kind == RESTART:
            tx.delete(ALERT_SILENCES, (silence.namespace, silence.id))
            tx.put(RESTARTS, silence.id, silence.as_restart())


STATE = StateModule(
    tables=(
        ALERTS,
        ALERT_CHANNELS,
        ALERT_NOTICES,
        ALERT_SILENCES,
    ),
    handlers=(
        apply_alerts_update,
        apply_alert_notices_update,
        apply_alert_delivery,
        apply_alert_channel_set,
        apply_alert_silence_set,
        apply_run_notices_sent,
    ),
    time_rules={
        ALERTS: events("start_time", "modify_time", "clear_time"),
        ALERT_CHANNELS: events("last_delivery_time"),
        ALERT_NOTICES: events("time", "end_time"),
        ALERT_SILENCES: all_of(period("start_time", "end_time"), _announcement),
    },
    migrations=((RESTARTS_FORMAT, _move_restarts),),
    hooks=Hooks(on_namespace_delete=(delete_namespace,), expected_absences=(_expected_absences,)),
)
