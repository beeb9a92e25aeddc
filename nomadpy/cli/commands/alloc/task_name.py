"""Read a task's name from the -task flag or an argument."""

from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import warn


def task_name(call: Call, argument: str) -> str:
    """The flag takes precedence, as in Nomad."""
    name = call.options.text("task") or argument
    if argument not in ("", name):
        warn(f"Warning: ignoring the argument {argument!r}, because -task is set.")
    return name
