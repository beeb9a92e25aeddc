"""Writes for alerts, channels, their pending messages, and silences."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.alerts import (
    Alert,
    AlertSilence,
    Notice,
    NoticeKey,
    ScopedName,
    StoredChannel,
)
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError
from nomadpy.state.engine.table import values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import ALERT_CHANNELS, ALERT_NOTICES, ALERT_SILENCES, ALERTS
from nomadpy.state.tables.operator import retire_rekeyed

MAX_CHANNELS = 10
MAX_SILENCES = 100
"""Both are per namespace."""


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
    if tx.delete(ALERT_SILENCES, key) is None and silence is None:
        raise not_found("silence", key)
    for other in list(values(tx.rows(ALERT_SILENCES))):
        if other.end_time <= tx.now_ns:
            tx.delete(ALERT_SILENCES, (other.namespace, other.id))
    if silence:
        count = tx.rows(ALERT_SILENCES).count("namespace", key[0])
        _check_limit(tx, key[0], count, MAX_SILENCES, "silences")
        tx.put(ALERT_SILENCES, key, silence)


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
