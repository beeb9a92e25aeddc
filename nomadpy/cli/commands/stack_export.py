"""The `stack export` command."""

import contextlib
import signal

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import LOCKING, deploy_lock
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.output import say
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.building.directory import current_project, current_stack
from nomadpy.stacks.exporting.export import export_stack


@command(
    "stack export [options] [<stack>] <directory>",
    "Save a consistent copy of a stack's volumes and written files in a new directory, with a script that loads them for plain "
    "Docker Compose. The stack can be running or down. This requires a management token.\n\n"
    "Running services are paused briefly, as for a backup. Run it in the project's directory, so that it uses the Compose file's service names.",
    flags=LOCKING,
    operands=(1, 2),
    examples=("nomadpy stack export shop ../shop-export",),
)
def export(call: Call) -> int:
    """Export a stack's data."""
    *named, directory = call.operands
    name = named[0] if named else current_stack()
    services: set[str] = set()
    with contextlib.suppress(CliError):
        services = current_project()[1]
    with contextlib.ExitStack() as cleanup:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) == signal.SIG_DFL:
                signal.signal(number, signal.default_int_handler)
                cleanup.callback(signal.signal, number, signal.SIG_DFL)
        exported = export_stack(call.client, name, directory, deploy_lock(call), services)
    say(one_line(f'Exported stack "{exported.plan.stack}" to {directory}.'))
    say(f"\n{exported.describe(directory)}")
    return 0
