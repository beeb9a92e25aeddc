"""Writes for job health records and the webhook's queue."""

from __future__ import annotations

import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.models.jobs.health import HealthChange, HealthNotification, WebhookCounters
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction


def update(
    tx: Transaction, changes: Iterable[HealthChange], *, region: str, max_backlog: int
) -> None:
    """Apply the changes and queue their events. Beyond `max_backlog` events, the oldest are dropped and counted.

    A change that is based on an outdated record is skipped, so a repeated proposal cannot queue an event twice.
    """
    before = tx.rows(schema.HEALTH_WEBHOOK).get(schema.ONLY) or WebhookCounters()
    sequence = before.queued
    for change in changes:
        record = change.record
        key = (record.namespace, record.job_id)
        stored = tx.rows(schema.JOB_HEALTH).get(key)
        if change.replaces != (0 if stored is None else stored.modify_index):
            continue
        if change.purged:
            tx.delete(schema.JOB_HEALTH, key)
        else:
            record = msgspec.structs.replace(record, modify_index=tx.index, modify_time=tx.now_ns)
            tx.put(schema.JOB_HEALTH, key, record)
        if change.event_id:
            sequence += 1
            event = HealthNotification(
                id=change.event_id,
                sequence=sequence,
                time=tx.now_ns,
                region=region,
                namespace=record.namespace,
                job_id=record.job_id,
                parent_id=record.parent_id,
                previous_state=record.previous_state,
                health=record.health,
            )
            tx.put(schema.HEALTH_NOTIFICATIONS, sequence, event)
    if sequence == before.queued:
        return
    # The queue has no gaps, because events leave it only from the front.
    length = len(tx.rows(schema.HEALTH_NOTIFICATIONS))
    excess = max(0, length - max_backlog)
    for oldest in range(sequence - length + 1, sequence - length + 1 + excess):
        tx.delete(schema.HEALTH_NOTIFICATIONS, oldest)
    counters = WebhookCounters(queued=sequence, dropped=before.dropped + excess)
    tx.put(schema.HEALTH_WEBHOOK, schema.ONLY, counters)


def delivered(tx: Transaction, through: int) -> None:
    """Remove the events up to and including a sequence number."""
    queued = tx.rows(schema.HEALTH_NOTIFICATIONS).keys()
    for sequence in list(itertools.takewhile(lambda number: number <= through, queued)):
        tx.delete(schema.HEALTH_NOTIFICATIONS, sequence)
