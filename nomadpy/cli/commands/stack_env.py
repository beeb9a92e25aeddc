"""The `stack env` commands, which keep a stack's Compose variables in the cluster."""

import contextlib
import os
import re

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.variables import read_items
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.importing import single_namespace
from nomadpy.cli.commands.variable import described
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.output import say, warn
from nomadpy.importers.model import slug
from nomadpy.models.stacks.variables import variables_path
from nomadpy.runtime.printable import each_line
from nomadpy.stacks.building.sources import read_env_files
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.stored_inputs import change_variables, unused_variables, variable_states

_PREVIEWS = Flag("previews", "Use the variables of the stack's previews, which do not get its own.")


@command(
    "stack env set [options] <stack> [<name>=<value>...]",
    "Store Compose variables in the cluster, so that teammates and CI can deploy without a .env file. They "
    "override .env, and the shell and `up -env-file` override them. They take effect at the next deployment.\n\n"
    "To read a value from a file, use name=@file, and to read it from stdin, use name=-. A single line loses its line ending.",
    flags=(
        many("env-file", "Store every variable in this file. Can be repeated.", "path"),
        _PREVIEWS,
    ),
    operands=(1, None),
    examples=("nomadpy stack env set -env-file .env shop",),
)
def set_(call: Call) -> int:
    """Set some of a stack's variables."""
    (namespace, path), pairs = _location(call), call.operands[1:]
    # An argument may be a secret, so the error does not repeat it.
    if not all(pair.find("=") > 0 for pair in pairs):
        raise UsageError("Expected a stack name followed by NAME=VALUE arguments")
    values = read_env_files(call.options.many("env-file"), warn)
    sources = dict(pair.split("=", 1) for pair in pairs)
    for name, source in sources.items():
        if source.startswith("@") and not os.path.exists(source[1:]):
            raise UsageError(
                f"The value of {name} starts with @, but is not a file. For a literal @, write '{name}=\\@...'"
            )
    for name, value in described(call, [path, *pairs]).get("Items", {}).items():
        is_read = sources[name] == "-" or sources[name].startswith("@")
        line = re.fullmatch(r"\ufeff?([^\r\n]*)([\r\n]\s*)?", value) if is_read else None
        values[name] = line[1] if line else value
    if not values:
        raise UsageError("Specify NAME=VALUE arguments, or an -env-file that has variables")
    change_variables(call.client, namespace, path, values)
    if "COMPOSE_PROJECT_NAME" in values:
        warn(
            "A stored COMPOSE_PROJECT_NAME cannot select the stack. Set `name` in the Compose file."
        )
    say(
        f"Stored {', '.join(values)}. Running services keep their values until the next deployment."
    )
    if call.options.on("previews"):
        return 0
    warn_of_pending(call, slug(call.operand()))
    if unused := unused_variables(call.client, namespace, slug(call.operand()), values):
        warn(
            f"Warning: no deployed service uses {', '.join(unused)}. A variable takes effect only where the Compose file "
            f"refers to it, as in `{unused[0]}: ${{{unused[0]}}}`, or has `env_file: .env`."
        )
    return 0


@command(
    "stack env unset [options] <stack> <name>...",
    "Remove Compose variables from the cluster. Running services keep their values.",
    flags=(_PREVIEWS,),
    operands=(2, None),
)
def unset(call: Call) -> int:
    """Remove some of a stack's variables."""
    change_variables(call.client, *_location(call), dict.fromkeys(call.operands[1:]))
    say(f"Removed {', '.join(call.operands[1:])}")
    warn("Running services keep the values until you run `up` or `redeploy` with -clear-missing.")
    return 0


@command(
    "stack env list [options] <stack>",
    "List the names of the Compose variables that the cluster stores for a stack.",
    flags=(_PREVIEWS, JSON),
    operands=(1, 1),
)
def list_(call: Call) -> int:
    """List a stack's variables, without their values."""
    namespace, path = _location(call)
    names = sorted(read_items(call.client, path, namespace))
    if not call.formatted(names):
        say(each_line(names) or "No variables")
        if not call.options.on("previews"):
            warn_of_pending(call, slug(call.operand()))
    return 0


def warn_of_pending(call: Call, stack: str) -> None:
    """Name the stored values that the services do not have yet, if the token can read them."""
    with contextlib.suppress(CliError):
        state = read_stack(call.client, single_namespace(call) or "default", stack)
        states = variable_states(call.client, state)
        if pending := ", ".join(name for name in states if states[name] == "pending"):
            hint = format_command(call.client.settings, "stack redeploy", [stack])
            warn(f"To deploy the new value of {pending}, run: {hint}")


def _location(call: Call) -> tuple[str, str]:
    if "=" in call.operand() or not call.operand():
        raise UsageError("The first argument must be the stack's name")
    path = variables_path(slug(call.operand()), previews=call.options.on("previews"))
    return single_namespace(call) or "default", path
