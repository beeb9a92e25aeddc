"""Keep what nodes delete or overwrite, so that a stolen host cannot destroy even its own backups.

    trash/TIME_NS-NODE_ID/KEY

No node can read or change that directory. The functions that take a storage block, and raise StorageError.
"""

import re
from typing import NamedTuple

from nomadpy.backups import layout
from nomadpy.backups.retention import DAY
from nomadpy.models.cluster.backups import Storage

KEEP_NS = 14 * DAY
_UNDELETE = "undelete"


class Entry(NamedTuple):
    """An object in the trash, and the key that it had. Instances sort by age, oldest first."""

    time_ns: int
    node_id: str
    key: str
    original_key: str


def key_for(storage: Storage, key: str, node_id: str, now_ns: int) -> str:
    """Return where to keep an object."""
    batch = f"{now_ns}-{re.sub(r'[^A-Za-z0-9-]', '-', node_id)[:64]}"
    relative = key.removeprefix(layout.directory(storage))
    return layout.directory(storage, layout.TRASH, batch) + relative


def entries(storage: Storage) -> list[Entry]:
    """Return everything in the trash, oldest first."""
    directory, root = layout.directory(storage, layout.TRASH), layout.directory(storage)
    return sorted(
        Entry(int(match[1]), match[2], key, root + match[3])
        for key in layout.open_bucket(storage).keys(directory)
        if (match := re.fullmatch(r"(\d+)-([^/]+)/(.+)", key.removeprefix(directory)))
    )


def undelete(storage: Storage, node_id: str, since_ns: int, now_ns: int) -> int:
    """Put back what a node has deleted or overwritten since a time, and return the number of objects.

    node_id: an ID or its prefix. What this replaces goes to the trash, too.
    """
    oldest: dict[str, Entry] = {}
    for entry in entries(storage):
        if entry.time_ns >= since_ns and entry.node_id.startswith(node_id):
            oldest.setdefault(entry.original_key, entry)
    bucket = layout.open_bucket(storage)
    present = set(bucket.keys(layout.directory(storage))) if oldest else set()
    replaced = [(key, key_for(storage, key, _UNDELETE, now_ns)) for key in oldest if key in present]
    bucket.copy([*replaced, *((entry.key, key) for key, entry in oldest.items())])
    return len(oldest)
