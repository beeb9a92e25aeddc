"""The `demo` command, which runs a demo cluster on this machine."""

from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.unsupported import require_linux
lazy from nomadpy.demo.show import show


@command(
    "demo [options]",
    "Run three servers, three clients, and a small shop on this machine until you press Ctrl-C. "
    "The shop has web, API, cache, and worker services, a periodic job, a parameterized job, and simulated traffic. "
    "Does not require root or Docker.",
    flags=(Flag("once", "Clean up and exit as soon as the web service is running."),),
    general=False,
)
def demo(call: Call) -> int:
    """Run a demo cluster on this machine."""
    require_linux()
    return show(once=call.options.on("once"))
