"""A mounted file that a service has changed, and the variable that keeps it until it moves to a volume."""

import msgspec

from nomadpy.models.base import Wire
from nomadpy.runtime.errors import InvalidRequestError

MAX_SAVED_BYTES = 512 * 1024
ITEM = "file"


class WrittenFile(Wire, frozen=True, kw_only=True):
    """One of a task's `writable_copies`. Content is null if it is too large. Version counts its saves, and Problem says why it cannot be saved."""

    task: str = ""
    path: str = ""
    content: bytes | None = None
    user: int = 0
    group: int = 0
    mode: int = 0
    version: int = 0
    alloc_id: str = ""
    problem: str = ""

    def __repr__(self) -> str:
        """Return a representation that is safe to log."""
        return f"WrittenFile({self.task!r}, {self.path!r})"


def decode_saved(path: str, items: dict[str, str] | None) -> WrittenFile:
    """Return the file in a variable. Raises InvalidRequestError."""
    try:
        return msgspec.json.decode((items or {}).get(ITEM, ""), type=WrittenFile)
    except msgspec.DecodeError:
        raise InvalidRequestError(f'the variable "{path}" is not a saved file; purge it') from None
