"""One `apply_*` function for each command, by subject. The annotation of its second parameter names the command."""

from collections.abc import Callable
from types import ModuleType
from typing import Any, get_type_hints

from nomadpy.fsm.commands import Command
from nomadpy.state.engine.transaction import Transaction

Handlers = dict[type[Command], Callable[[Transaction, Any], object]]


def handlers_of(*modules: ModuleType) -> Handlers:
    """Map each command to its function in these modules."""
    return {
        list(get_type_hints(function).values())[1]: function
        for module in modules
        for name, function in vars(module).items()
        if name.startswith("apply_") and function.__module__ == module.__name__
    }
