"""Commands for job health and its webhook."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.jobs.health import HealthChange


class JobHealthUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=88):
    """Store health records and queue their webhook events, keeping at most `max_backlog` in the queue."""

    changes: list[HealthChange]
    region: str = ""
    max_backlog: int = 0


class HealthNotificationsDelivered(Command, frozen=True, kw_only=True, omit_defaults=True, tag=89):
    """Remove the webhook events up to and including the sequence number `through`."""

    through: int
