"""Commands for the cluster as a whole: settings, regions, restores and the log format."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.cluster.settings import StoredSetting


class SchedulerConfigSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=20):
    """Set the scheduler configuration if `cas` matches its ModifyIndex. Value: whether it was set."""

    config: SchedulerConfiguration
    cas: int | None = None


class AutopilotConfigSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=21):
    """Set the Autopilot configuration if `cas` matches its ModifyIndex. Value: whether it was set."""

    config: AutopilotConfiguration
    cas: int | None = None


class ClusterMetadataSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=24):
    """Set the cluster ID and initial log format, unless they are already set. Value: the cluster ID."""

    cluster_id: str
    log_format: int = 1


class Noop(Command, frozen=True, kw_only=True, omit_defaults=True, tag=28):
    """A barrier in the log that changes nothing."""


class RestorePart(Command, frozen=True, kw_only=True, omit_defaults=True, tag=35):
    """Stage a chunk of a snapshot. Chunk 0 starts a new restore and discards any staged chunks."""

    restore_id: str
    number: int
    data: bytes


class Restore(Command, frozen=True, kw_only=True, omit_defaults=True, tag=36):
    """Replace the state with the staged snapshot.

    Nothing changes unless there are `parts` chunks with the digest `sha256`, and the snapshot's index is below this entry's,
    because indexes never decrease.
    """

    restore_id: str
    parts: int
    sha256: str


class Checkpoint(Command, frozen=True, kw_only=True, omit_defaults=True, tag=37):
    """Make every server compute its state checksums at this index, so that they can be compared."""


class LogFormatSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=38):
    """Raise the log format to `version` (formats.py). Rejected unless it is higher than the current one.

    This command's encoding must never change, so that a server that cannot read the new format stops here.
    """

    version: int


class ClusterSettingsWrite(Command, frozen=True, kw_only=True, omit_defaults=True, tag=112):
    """Delete and store cluster-wide settings, unless they have changed since the index `cas`."""

    rows: list[StoredSetting] = []
    deleted: list[str] = []
    cas: int = 0


class ClockRewind(Command, frozen=True, kw_only=True, omit_defaults=True, tag=128):
    """Move the times in these tables that are later than this entry's back to it."""

    tables: list[str]
