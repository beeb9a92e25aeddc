"""The change feed: what each log entry changed, in order, and the command that caused it.

Leader duties and the scheduler's node table follow it.
"""

from typing import Any

import msgspec


class Change(msgspec.Struct, frozen=True, gc=False):
    """A change to one immutable row. `before` is None for an insert, and `after` is None for a delete."""

    table: str
    key: Any
    before: Any
    after: Any


class ChangeSet(msgspec.Struct, frozen=True):
    """The changes from the log entry at `index`, with each row listed once, in order of its first write.

    An entry that changed nothing has an empty set, so listeners see every index. If `restored`, a snapshot replaced the state
    and listeners must reread everything. `command` is the command's name, such as `JobRegister`, or "".
    """

    index: int
    changes: list[Change]
    restored: bool = False
    command: str = ""
