"""The `var set` and `var unset` commands, which change some of a variable's items and keep the rest."""

from collections.abc import Callable

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.variable import _send, decoded, described, path_of
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import say
from nomadpy.runtime.printable import one_line

_ATTEMPTS = 20
_Items = dict[str, str]


@command(
    "var set [options] <path> <key>=<value>...",
    "Set items in a variable and keep its other items. The variable is created if it does not exist.\n\n"
    "To read a value from a file, use key=@file, and to read it from stdin, use key=-. "
    "This requires permission to read and write the variable.",
    operands=(2, None),
    examples=("nomadpy var set nomad/jobs/web password=example",),
)
def set_(call: Call) -> int:
    """Set some of a variable's items."""
    path, *pairs = call.operands
    # The argument may be a secret, so the error does not repeat it.
    if path.startswith(("@", "-")) or not all(pair.find("=") > 0 for pair in pairs):
        raise UsageError("Expected a path followed by key=value arguments")
    new: _Items = described(call, call.operands)["Items"]
    _update(call, lambda items: items | new, f"Set {', '.join(new)} in")
    return 0


@command(
    "var unset [options] <path> <key>...",
    "Remove items from a variable and keep its other items. This requires permission to read and write the variable.",
    operands=(2, None),
    examples=("nomadpy var unset nomad/jobs/web old_password",),
)
def unset(call: Call) -> int:
    """Remove some of a variable's items."""
    path, *keys = call.operands

    def remove(items: _Items) -> _Items:
        if missing := [key.partition("=")[0] for key in keys if key not in items]:
            present = f"Its items are: {', '.join(items)}" if items else "It does not exist."
            raise CliError(one_line(f'Cannot remove {", ".join(missing)} from "{path}". {present}'))
        if items.keys() <= set(keys):
            purge = format_command(call.client.settings, "var purge", [path])
            raise CliError(f"A variable needs at least one item. To delete it, run: {purge}")
        return {key: value for key, value in items.items() if key not in keys}

    _update(call, remove, f"Removed {', '.join(keys)} from")
    return 0


def _update(call: Call, change: Callable[[_Items], _Items], done: str) -> None:
    """Read, change and write the variable with check-and-set, so that concurrent changes are kept."""
    path = call.operand()
    for _ in range(_ATTEMPTS):
        response = call.client.raw("GET", path_of(path))
        stored = (
            {} if response.status == 404 else decoded(call.client, response, "reading variable")
        )
        if stored.get("Lock"):
            raise CliError(f'Variable "{path}" is locked. Retry once the lock is released.')
        items = change(stored.get("Items") or {})
        if items == stored.get("Items"):
            say(f'Variable "{path}" is unchanged')
            return
        body, query = {"Path": path, "Items": items}, {"cas": stored.get("ModifyIndex", 0)}
        response = _send(call, "PUT", path_of(path), body, query)
        if response.status != 409:
            decoded(call.client, response, "storing variable")
            say(one_line(f'{done} {"" if stored else "new "}variable "{path}"'))
            return
    raise CliError(f'Variable "{path}" is locked or keeps changing, so nothing was written. Retry.')
