"""The `agent` command, which parses flags and starts the daemon, and validation of its configuration."""

import sys

from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
from nomadpy.cli.core.output import now_ns, say
from nomadpy.cli.core.unsupported import require_linux
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import each_line

FLAGS = (
    Flag("acl-enabled", "Enable ACLs. Equivalent to the acl.enabled setting."),
    text("encrypt", "Ignored. Servers use mutual TLS instead of gossip encryption.", "key"),
    text("preferred-address-family", "The preferred IP address family: ipv4 or ipv6.", "family"),
    Flag("rejoin", "Rejoin the cluster after a previous leave."),
    text(
        "alloc-dir",
        "The directory for allocation data. Defaults to alloc in the data directory.",
        "path",
    ),
    text("bind", "The address that all of the agent's listeners bind to.", "addr"),
    number(
        "bootstrap-expect",
        "The number of servers to wait for before bootstrapping the cluster.",
        "num",
    ),
    Flag("client", "Run the agent as a client."),
    many(
        "config",
        "A configuration file or directory. Can be repeated. "
        "Later files override earlier ones, and flags override all files.",
        "path",
    ),
    text("data-dir", "The absolute path of the directory for persistent state.", "path"),
    text("dc", "The agent's datacenter. Defaults to dc1.", "datacenter"),
    Flag(
        "dev",
        "Run in development mode: a combined server and client on loopback, with no persistent state.",
    ),
    many("join", "The address of a server to join at startup.", "address"),
    Flag("log-json", "Write logs as JSON."),
    text("log-level", "The log level: trace, debug, info, warn, or error.", "level"),
    many("meta", "Client metadata as key=value.", "key=value"),
    text("network-interface", "The network interface whose address the client reports.", "name"),
    number("network-speed", "The network interface's speed in Mbit/s.", "mbits"),
    text("node", "The node name. Defaults to the hostname.", "name"),
    text("node-class", "The client's node class.", "class"),
    text("node-pool", "The client's node pool.", "pool"),
    text("plugin-dir", "Ignored. Drivers are built in.", "path"),
    text("region", "The agent's region. Defaults to global.", "region"),
    text("retry-interval", "The time to wait between join attempts.", "duration"),
    many(
        "retry-join",
        "The address of a server to join, retrying until the join succeeds.",
        "address",
    ),
    number("retry-max", "The maximum number of join attempts. Use 0 for no limit.", "num"),
    Flag("server", "Run the agent as a server."),
    many("servers", "A comma-separated list of servers for the client to connect to.", "address"),
    text(
        "state-dir",
        "The directory for client state. Defaults to client in the data directory.",
        "path",
    ),
)


@command(
    "agent [options]",
    "Run an agent in the foreground. An agent can be a server, a client, or both. "
    "For a local test cluster, use -dev.",
    flags=FLAGS,
    general=False,
    examples=("nomadpy agent -dev", "nomadpy agent -config /etc/nomadpy"),
)
def agent(call: Call) -> int:
    """Run the daemon, passing the flags as a dict keyed by flag name with `_` in place of `-`.

    Switches are bool, numbers are int, repeatable flags are lists of str (servers are split on commas), and the rest
    are str.
    """
    require_linux()
    values = {name.replace("-", "_"): value for name, value in call.options.given.items()}
    if "servers" in values:
        values["servers"] = [a for word in values["servers"] for a in word.split(",") if a]
    from nomadpy.runtime.event_loop import reload_signal
    from nomadpy.runtime.gc_tuning import without_collections

    reload_signal.hold()
    with without_collections():
        from nomadpy.daemon import main

    try:
        return int(main(values))
    except NomadError as error:
        raise CliError(f"Error starting the agent: {error.message}") from error


@command(
    "config validate <path>...",
    "Validate configuration files or directories without starting an agent.",
    operands=(1, None),
    general=False,
)
def validate(call: Call) -> int:
    """Validate the configuration."""
    return validate_paths(call.operands)


def validate_paths(paths: list[str]) -> int:
    """Load the configuration the way the agent does."""
    from nomadpy.config.client_options import check_options
    from nomadpy.config.load import check_tls, load, unused_settings

    try:
        config = load(paths, {})
        notes = [*check_tls(config), *unused_settings(config)]
        if sys.platform == "linux":
            from nomadpy.daemon.validation import check_startup

            notes += check_startup(config)
        else:
            check_options(config.client.options)
            notes.append("Plugin blocks and referenced files can be checked only on Linux.")
    except NomadError as error:
        raise CliError(f"Configuration is invalid: {error.message}") from error
    if config.tls.http or config.tls.rpc:
        from nomadpy.doctor.settings import check_tls_files

        # Only a warning, because the files may be on another host, or be installed later.
        for finding in check_tls_files(config, now_s=now_ns() / 1e9):
            if finding.status != "ok":
                notes.append(f"Warning: {finding.message}. {finding.fix}")
    say("Configuration is valid!")
    if notes:
        say(each_line(notes))
    return 0
