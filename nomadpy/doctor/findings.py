"""The result of a check."""

from __future__ import annotations

from typing import Literal, NamedTuple

Status = Literal["ok", "warn", "fail", "skip"]


class Finding(NamedTuple):
    """check: a stable name for scripts. fix: the next step, for every status but "ok".

    "fail" means that something is broken now, "warn" that a feature is unavailable or something is at risk, and "skip" that
    the check could not run.
    """

    check: str
    status: Status
    message: str
    fix: str = ""

    @property
    def is_problem(self) -> bool:
        """Whether the operator should act on it."""
        return self.status in ("warn", "fail")


NO_BACKUPS = Finding(
    "backups",
    "warn",
    "This server takes no scheduled snapshots",
    "Run `nomadpy backup enable s3://BUCKET/PREFIX`.",
)
