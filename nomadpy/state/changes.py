"""The change feed: what each log entry changed, in order, and the command that caused it.

Leader duties and the scheduler's node table follow it.
"""

from __future__ import annotations

from typing import Any

import msgspec


class Change(msgspec.Struct, frozen=True, gc=False):
    """One row. before None: it is new; after None: it is gone. Both are whole rows, never to be changed."""

    table: str
    key: Any
    before: Any
    after: Any


class ChangeSet(msgspec.Struct, frozen=True):
    """All changes of the log entry at `index`, a row at most once, in the order of their first writes.

    An entry that changed nothing (it was refused, or there was nothing to do) has an empty set, so a listener sees
    every index. restored: the whole state was replaced by a snapshot; listeners must read everything anew. command: the
    name of the command that caused the changes (fsm/commands.py), as `JobRegister`; "" when no command did.
    """

    index: int
    changes: list[Change]
    restored: bool = False
    command: str = ""
