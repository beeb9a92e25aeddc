"""The core's commands, and the log entry that carries any command. A feature's commands are in its state module.

Entries and commands are MessagePack maps, and a command has an integer tag under "type". A field with a default can therefore
be added without breaking older entries. Never change or reuse a tag. Each command has an encoded sample in tests/fsm/cases that
must always decode.

Commands are self-contained: the proposer supplies IDs, random numbers and the time. A command's docstring describes its result,
`Applied.value`, unless that is None.
"""

from typing import Any

import msgspec

from nomadpy.fsm.commands.access import *
from nomadpy.fsm.commands.base import Command as Command
from nomadpy.fsm.commands.cluster import *
from nomadpy.fsm.commands.health import *
from nomadpy.fsm.commands.jobs import *
from nomadpy.fsm.commands.nodes import *
from nomadpy.fsm.commands.runs import *
from nomadpy.fsm.commands.scheduling import *
from nomadpy.fsm.commands.trust import *
from nomadpy.fsm.commands.variables import *
from nomadpy.fsm.conditions import Condition


class Entry[C: Command = Command](msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A log entry. `now_ns` is the Unix time when it was proposed.

    An entry that repeats a nonempty `request_id` returns the first entry's result and changes nothing. One whose
    `condition` is not met changes nothing either, and returns a ConflictError.
    """

    command: C
    request_id: str = ""
    now_ns: int = 0
    condition: Condition | None = None


class Applied(msgspec.Struct, frozen=True, kw_only=True):
    """The result of applying an entry. For a repeated request, `index` is that of the original."""

    index: int
    value: Any = None
