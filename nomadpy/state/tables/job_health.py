"""Writes for job health records and the webhook's queue."""

import itertools
from collections.abc import Iterable

import msgspec

from nomadpy.models.jobs.health import HealthChange, HealthNotification, WebhookCounters
from nomadpy.state import schema
from nomadpy.state.engine.transaction import Transaction

NEWEST_EVENTS_FORMAT = 16


def update(
    tx: Transaction, changes: Iterable[HealthChange], *, region: str, max_backlog: int
) -> None:
    """Apply the changes and queue their events. Beyond `max_backlog` events, a job's new event replaces its earlier ones.

    A change that is based on an outdated record is skipped, so a repeated proposal cannot queue an event twice.
    """
    before = tx.rows(schema.HEALTH_WEBHOOK).get(schema.ONLY) or WebhookCounters()
    sequence = before.queued
    waiting = len(tx.rows(schema.HEALTH_NOTIFICATIONS))
    keeps_newest = max_backlog > 0 and tx.log_format() >= NEWEST_EVENTS_FORMAT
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
            queue = tx.rows(schema.HEALTH_NOTIFICATIONS)
            if keeps_newest and len(queue) >= max_backlog:
                for earlier in list(queue.members("subject", event.subject)):
                    tx.delete(schema.HEALTH_NOTIFICATIONS, earlier)
            tx.put(schema.HEALTH_NOTIFICATIONS, sequence, event)
    if sequence == before.queued:
        return
    # Only the events of jobs that have been deleted can take the queue past this limit.
    limit = max_backlog + (2 * len(tx.rows(schema.JOB_HEALTH)) if keeps_newest else 0)
    queue = tx.rows(schema.HEALTH_NOTIFICATIONS)
    if len(queue) > limit:
        for oldest in list(itertools.islice(queue.keys(), len(queue) - limit)):
            tx.delete(schema.HEALTH_NOTIFICATIONS, oldest)
    dropped = waiting + sequence - before.queued - len(tx.rows(schema.HEALTH_NOTIFICATIONS))
    counters = WebhookCounters(queued=sequence, dropped=before.dropped + dropped)
    tx.put(schema.HEALTH_WEBHOOK, schema.ONLY, counters)


def delivered(tx: Transaction, through: int) -> None:
    """Remove the events up to and including a sequence number."""
    queued = tx.rows(schema.HEALTH_NOTIFICATIONS).keys()
    for sequence in list(itertools.takewhile(lambda number: number <= through, queued)):
        tx.delete(schema.HEALTH_NOTIFICATIONS, sequence)
