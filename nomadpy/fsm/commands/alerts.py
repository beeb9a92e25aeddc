"""Commands for alerts, their channels and silences."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.alerts import (
    Alert,
    AlertSilence,
    Notice,
    NoticeKey,
    ScopedName,
    StoredChannel,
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
