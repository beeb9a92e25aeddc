"""Keep backups going, and their history intact, when a primary's clock is or was ahead."""

from __future__ import annotations

import itertools

from . import archive, repository
from .local import Json, MemberError, log, run

_TOLERANCE_S = 3600
_DAY_S = 86_400


def may_have_jumped(backups: list[Json]) -> bool:
    """Whether the daily backups had a gap that ended within the last day. If so, the older ones may only look expired."""
    times_s = [backup["timestamp"]["stop"] for backup in backups]
    return any(
        after_s - before_s > 2 * _DAY_S and times_s[-1] - after_s < _DAY_S
        for before_s, after_s in itertools.pairwise(times_s)
    )


def delete_postdated(stanza: str, contents: repository.Contents, now_s: float) -> bool:
    """Delete the backups from the future, because pgBackRest takes no new one until their date. Returns whether there were any.

    Raises MemberError instead, unless an earlier backup and its WAL restore everything that they do.
    """
    postdated = [
        backup for backup in contents.backups if backup["timestamp"]["stop"] > now_s + _TOLERANCE_S
    ]
    if not postdated:
        return False
    if all(
        chain.backup in postdated or chain.missing or chain.backup.get("error")
        for chain in contents.chains()
    ):
        raise MemberError(
            f"the last backup is dated {archive.stamp(postdated[-1]['timestamp']['stop'])}, and no earlier one can replace it. "
            "If this host's clock is right, choose a new location with `nomadpy postgres update -backup`"
        )
    for backup in reversed(postdated):
        label = backup["label"]
        log(f"deleting backup {label}, which is dated in the future")
        # The history blocks new backups too. It goes first, so that an interruption leaves the backup to be found again.
        history = f"backup/{stanza}/backup.history/{label[:4]}"
        for name in run("pgbackrest", "repo-ls", history).split():
            if name.startswith(f"{label}.manifest"):
                run("pgbackrest", "repo-rm", f"{history}/{name}")
        repository.pgbackrest(stanza, f"--set={label}", "expire")
    return True
