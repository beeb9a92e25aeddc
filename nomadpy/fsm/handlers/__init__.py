"""One function for each command, by subject. `nomadpy/fsm/apply.py` joins the tables of these modules."""

from collections.abc import Callable
from typing import Any

from nomadpy.fsm.commands import Command
from nomadpy.state.engine.transaction import Transaction

Handlers = dict[type[Command], Callable[[Transaction, Any], object]]
