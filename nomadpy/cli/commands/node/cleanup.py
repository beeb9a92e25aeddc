"""The `node cleanup` command, which removes a stopped client's resources from this host."""

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.output import say
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.presence import is_dir


@command(
    "node cleanup [options]",
    "Remove the resources that a stopped client left on this host. "
    "Run this before you uninstall nomadpy.\n\n"
    "Stop the agent first, and run the command as the agent's user. "
    "It removes containers, the service proxy, allocation networks, the bridge and its firewall rules, "
    "mounts, and cgroups. It keeps the configuration, the data directory, and host volumes.",
    flags=(
        many(
            "config",
            "The agent's configuration file or directory. Defaults to /etc/nomadpy.",
            "path",
        ),
        Flag("force", "Stop tasks that are still running."),
    ),
    general=False,
)
def cleanup(call: Call) -> int:
    """Clean up after a stopped client on this host."""
    from nomadpy.config.load import load
    from nomadpy.daemon.host_cleanup import clean_up

    try:
        config = load(call.options.many("config") or ["/etc/nomadpy"], {})
        if not config.client.enabled or not is_dir(config.client.alloc_dir):
            say("Nothing to clean up: no client has run with this configuration.")
            return 0
        clean_up(config, say, force=call.options.on("force"))
    except NomadError as error:
        raise CliError(f"Error cleaning up: {error.message}") from error
    return 0
