"""Check that a test restore fits its budgets and the disk."""

import shutil
from pathlib import Path

from nomadpy.runtime.printable import size


def over_budget(needed_bytes: int, disk_bytes: int, download_bytes: int, scratch: Path) -> str:
    """Return why the test must be skipped, or "". It may use half of the free space, because tasks share the disk."""
    limits = {
        "the disk budget. Raise it with `nomadpy backup enable -test-disk SIZE`": disk_bytes,
        "the remaining download budget. Raise it with `nomadpy backup enable -test-download SIZE`": download_bytes,
        "half of the host's free disk space": shutil.disk_usage(scratch).free // 2,
    }
    for name, limit in limits.items():
        if needed_bytes > limit:
            return f"Not tested, because {size(needed_bytes)} exceeds {name}"
    return ""
