"""What an operator says about templates."""

from __future__ import annotations

import msgspec

from nomadpy.agent.private_paths import PrivatePaths


class Wait(msgspec.Struct, frozen=True, kw_only=True):
    """How long inputs must rest before a changed template is written: at least least_s, and most_s at most."""

    least_s: float = 5.0
    most_s: float = 240.0


class TemplateSettings(msgspec.Struct, frozen=True, kw_only=True):
    """See the `client` block in docs/reference/configuration.md.

    wait: of templates that say nothing about it. bounds: the least and the most that a template may ask for, None for any.
    denied: functions that are refused. host_files: whether `file` reads outside the task's directories. query_s: how long a
    server holds a read that waits for a change. retry_s, retry_most_s: pauses between reads that failed.
    private: never read, even with host_files.
    """

    wait: Wait = Wait()
    bounds: Wait | None = None
    denied: tuple[str, ...] = ("executeTemplate", "plugin", "writeToFile")
    host_files: bool = False
    private: PrivatePaths = PrivatePaths()
    query_s: float = 300.0
    retry_s: float = 0.25
    retry_most_s: float = 60.0
