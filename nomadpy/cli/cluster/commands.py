"""`cluster init` and `cluster join`: from a fresh machine to a member of a cluster, in one command each."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from nomadpy.cli.cluster.machine import Machine, configuration, defaults_text
from nomadpy.cli.command import Call, command
from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.flags import Flag, text
from nomadpy.cli.output import now_ns, say
from nomadpy.errors import NomadError

_SHARED = (
    text(
        "advertise",
        "IP address or host name that other hosts use to reach this one. Defaults to the -bind address, or else to the "
        "address of the interface with the default route.",
        "addr",
    ),
    text("bind", "The address to listen on; all of the machine's without the flag.", "addr"),
    text("config-dir", "/etc/nomadpy without the flag, or DATA/config beside -data-dir.", "path"),
    text(
        "data-dir",
        "/var/lib/nomadpy without the flag; for users other than root ~/.nomadpy.",
        "path",
    ),
    text("dc", "The datacenter; dc1, or that of the server.", "datacenter"),
    Flag("dry-run", "Show the files that would be written, and change nothing."),
    text("node", "The node's name; the host's without the flag.", "name"),
    Flag("no-service", "Start the agent in the background instead of as a service of systemd."),
    Flag("raw-exec", "Let jobs start plain processes. Always so where the agent is not root."),
)


@command(
    "cluster init [options]",
    """Make this machine the first one of a cluster.

It gets a certificate authority, a configuration, access control and a running agent. The command prints how to log in, and
the line that lets the next machine join. Repeated, it goes on where it was interrupted; a finished cluster is left alone.

Without -server and -client the machine is both: a server, and an agent that runs jobs.""",
    flags=(
        Flag("client", "Run jobs on this machine; needs -server as well."),
        text("region", "The region; global without the flag.", "region"),
        Flag("server", "Make it a server; alone, this machine runs no jobs."),
        *_SHARED,
    ),
    general=False,
)
def init(call: Call) -> int:
    """Found a cluster."""
    server, client = call.options.on("server"), call.options.on("client")
    if client and not server:
        raise UsageError("The first machine of a cluster is a server: add -server")
    machine = _machine(
        call,
        server=True,
        client=client or not server,
        region=call.options.text("region") or "global",
        dc=call.options.text("dc"),
    )
    if call.options.on("dry-run"):
        from nomadpy.config.cluster_defaults import new_cluster_settings

        say(f"# {machine.defaults_file}\n{defaults_text(new_cluster_settings())}")
        return _show(machine, configuration(machine))
    from nomadpy.cli.cluster.founding import found

    with _explained("making the cluster"):
        found(machine, as_service=_as_service(call))
    return 0


@command(
    "cluster join [options] <token>",
    """Make this machine a member of a cluster, with a token of `nomadpy cluster init` or `nomadpy cluster token create`.

Its key is made here and never leaves it. Nothing is sent before a server has proven that it belongs to the cluster of the
token. Repeated, the command goes on where it was interrupted; a machine that has joined is left alone.

Without -server and -client the machine becomes what the token is for: a server, or an agent that runs jobs.""",
    flags=(
        Flag("client", "Make it an agent, which runs jobs."),
        Flag("server", "Make it a server; with -client both."),
        *_SHARED,
    ),
    operands=(1, 1),
    general=False,
)
def join(call: Call) -> int:
    """Join."""
    from nomadpy.pki.join_token import decode

    try:
        said = decode(call.operand())
    except NomadError as error:
        raise CliError(f"Error joining: {error.message}.") from error
    server, client = call.options.on("server"), call.options.on("client")
    if not (server or client):
        server, client = said.role == "server", said.role == "client"
    if server and said.role != "server":
        raise CliError(
            "Error joining: this token is for agents, not for servers.\n"
            "On a machine of the cluster: nomadpy cluster token create -server"
        )
    machine = _machine(
        call, server=server, client=client, region=said.region, dc=call.options.text("dc")
    )
    if call.options.on("dry-run"):
        return _show(machine, configuration(machine, [f"RPC ADDRESS OF {s}" for s in said.servers]))
    from nomadpy.cli.cluster.admission import enter

    with _explained("joining"):
        enter(machine, said, now=now_ns() / 1e9, as_service=_as_service(call))
    return 0


@contextmanager
def _explained(doing: str) -> Iterator[None]:
    try:
        yield
    except NomadError as error:
        raise CliError(f"Error {doing}: {error.message}") from error
    except OSError as error:
        raise CliError(f"Error {doing}: {error.filename}: {error.strerror}") from error


def _machine(call: Call, *, server: bool, client: bool, region: str, dc: str) -> Machine:
    options = call.options
    root = os.geteuid() == 0
    data = options.text("data-dir")
    usual = Path("/var/lib/nomadpy") if root else Path.home() / ".nomadpy"
    data_dir = Path(os.path.abspath(data)) if data else usual
    config = options.text("config-dir")
    if config:
        config_dir = Path(os.path.abspath(config))
    else:
        config_dir = data_dir / "config" if data or not root else Path("/etc/nomadpy")
    return Machine(
        config_dir=config_dir,
        data_dir=data_dir,
        server=server,
        client=client,
        region=region,
        dc=dc,
        node=options.text("node"),
        bind=options.text("bind"),
        raw_exec=options.on("raw-exec") or not root,
        advertise=_advertised_host(options.text("advertise")),
    )


def _advertised_host(address: str) -> str:
    from nomadpy.config.addresses import is_any, split_host_port

    try:
        host, port = split_host_port(address)
    except NomadError as error:
        raise UsageError(f"Invalid -advertise: {error.message}") from error
    if port:
        raise UsageError(
            f"-advertise {address} must not include a port, because it applies to both HTTP and RPC. "
            "To advertise other ports, use an advertise block in the configuration."
        )
    if is_any(host):
        raise UsageError(f"-advertise {address} is not an address that other hosts can connect to")
    return host


def _as_service(call: Call) -> bool:
    from nomadpy.cli.cluster.service import has_systemd

    return has_systemd() and not call.options.on("no-service")


def _show(machine: Machine, text_: str) -> int:
    from nomadpy.cli.cluster.service import has_systemd, program, service_user
    from nomadpy.cli.cluster.units import unit

    say(f"# {machine.config_file}\n{text_}")
    say(f"# Certificates and keys: {machine.ca}, {machine.tls_dir}/")
    if has_systemd():
        shown = unit(machine, start=program(), user=service_user(machine))
        say(f"\n# /etc/systemd/system/nomadpy.service\n{shown}")
    return 0
