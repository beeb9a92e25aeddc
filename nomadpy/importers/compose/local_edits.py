"""Decide whether a local edit replaces the volume that a mounted directory or file became. Pure.

A volume's baseline is the `TreeDigest.contents` of the local files that it was last known to correspond to. Comparing both
sides with it shows which of them has changed.
"""

from collections.abc import Callable
from typing import NamedTuple

from nomadpy.importers.stack_storage import KEPT, Tree, is_copy
from nomadpy.models.nodes.volume_contents import VolumeDigest
from nomadpy.runtime.archives.tree_digest import EMPTY_CONTENTS, file_bytes_of


class Verdict(NamedTuple):
    """baseline: the value to record if the volume stays. conflict: why the user has to choose, or ""."""

    baseline: str
    replaces: bool = False
    conflict: str = ""


def judge(
    local: Tree,
    contents: str,
    origin: str,
    baseline: str,
    read_volume: Callable[[int | None], VolumeDigest],
) -> Verdict:
    """Compare the local files with a volume. It is read only if they have changed, and only up to the given size.

    contents: those of the local files, or "" if the checkout lacks them. baseline: "" if none was recorded.
    """
    if baseline == KEPT or not (contents or local.problem):
        return Verdict(baseline)
    if origin and origin == local.digest:
        return Verdict(contents)
    baseline = known_baseline(origin, baseline)
    was_uploaded = bool(origin) and not is_copy(origin)
    if local.problem:
        reason = f"cannot be compared with its volume: {local.problem}"
        return Verdict(baseline, conflict=reason if was_uploaded else "")
    if contents == baseline and not (was_uploaded and local.digest):
        return Verdict(baseline)
    stored = read_volume(max(map(file_bytes_of, (baseline, contents))) if baseline else None)
    if contents == baseline:
        # Owners and modes differ between checkouts, so they never cause a conflict.
        return Verdict(baseline, replaces=stored.exact == origin)
    if stored.problem:
        reason = (
            f"has changed locally, and its volume cannot be checked for writes: {stored.problem}"
        )
        return Verdict(baseline, conflict=reason)
    if stored.contents == contents:
        return Verdict(contents)
    if is_unwritten(stored, origin, baseline):
        return Verdict(baseline, replaces=True)
    if not baseline:
        return Verdict(
            "", conflict="differs from its volume, and no record shows which has changed"
        )
    return Verdict(
        baseline, conflict="has changed locally, and a service has written to its volume"
    )


def known_baseline(origin: str, recorded: str) -> str:
    """Return a volume's baseline, or "" if it is unknown. One without an origin started empty."""
    return recorded or ("" if origin else EMPTY_CONTENTS)


def is_unwritten(stored: VolumeDigest, origin: str, baseline: str) -> bool:
    """Whether a volume holds exactly the local files that it corresponds to."""
    return bool(stored.exact) and (stored.contents == baseline or stored.exact == origin)
