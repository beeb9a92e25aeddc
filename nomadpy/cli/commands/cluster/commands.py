"""`cluster init` and `cluster join`: turn a host into a cluster member with one command."""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.cluster.address_flags import advertised_host, public_address
from nomadpy.cli.commands.cluster.remote.commands import (
    ADDRESS_FLAGS,
    INIT_FLAGS,
    PUBLIC_ADDRESS,
    VERBOSE_INSTALL,
)
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import now_ns, say, show_event, warn
from nomadpy.cli.core.unsupported import require_linux
from nomadpy.provisioning.local.machine import ADOPTED_CONFIG, Machine, configuration, defaults_text
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.files.presence import exists

_PRINTED = Progress(show_event)
_SHARED = (
    text(
        "adopt",
        "Use an existing Nomad configuration directory. Adds files that turn on TLS and ACLs, and never modifies yours.",
        "path",
    ),
    text(
        "advertise",
        "IP address or hostname that other hosts use to reach this one. Defaults to the -bind address, or else to the "
        "address of the interface with the default route.",
        "addr",
    ),
    text("bind", "Address to listen on. Defaults to all addresses.", "addr"),
    text(
        "config-dir",
        "Configuration directory. Defaults to /etc/nomadpy, or to config/ inside -data-dir.",
        "path",
    ),
    text(
        "data-dir",
        "Data directory. Defaults to /var/lib/nomadpy for root and ~/.nomadpy for other users.",
        "path",
    ),
    text(
        "dc",
        "Datacenter. Defaults to dc1, or to the server's datacenter when joining.",
        "datacenter",
    ),
    Flag("dry-run", "Print the configuration, or the plan with -ssh, without changing anything."),
    Flag(
        "install-packages",
        "Install the distribution packages that a client lacks, such as Docker and HAProxy. This is the default over SSH.",
    ),
    text("node", "Node name. Defaults to the hostname.", "name"),
    Flag("no-service", "Run the agent in the background instead of as a systemd service."),
    PUBLIC_ADDRESS,
    Flag("raw-exec", "Enable the raw_exec driver. This is the default for users other than root."),
    VERBOSE_INSTALL,
)


@command(
    "cluster init [options] [<user@host>...]",
    """Create a cluster on this host, or on others with -ssh.

Creates a CA and a configuration, bootstraps ACLs, starts the agent, and prints the command that adds the next host. The
host is both a server and a client unless you pass -server. It is safe to rerun: an interrupted run resumes, and a
working cluster is left as it is.

With -ssh, it first shows a plan and installs missing packages and this version of nomadpy. It then saves a context, so
that later commands on this machine use the new cluster. Further hosts are set up in parallel, and join as clients. With
three hosts or more, the first three are servers too. -server and -client apply to every host.""",
    examples=(
        "nomadpy cluster init -ssh root@203.0.113.10 root@203.0.113.11 root@203.0.113.12 -acme-email ops@example.org",
        "nomadpy cluster init",
        "nomadpy cluster init -server -restore backup.snap -backup-key snapshots.key",
        "nomadpy cluster init -adopt /etc/nomad.d",
    ),
    flags=(
        text(
            "ssh",
            "Set up this host and any that follow over SSH, as root or with sudo.",
            "user@host",
        ),
        text(
            "acme-email",
            "Get HTTPS certificates from Let's Encrypt with this contact address, and accept its terms of service.",
            "email",
        ),
        *INIT_FLAGS,
        Flag("client", "With -server, also run jobs on this host."),
        text("region", "Region name. Defaults to global.", "region"),
        text(
            "restore",
            "Recover a cluster that lost all its servers from this snapshot, with its CA, keyring, tokens and state. "
            "Clients reconnect and keep their tasks.",
            "file",
        ),
        Flag(
            "all-hosts-lost",
            "With -restore, confirm that the clients are gone too. Their work is rescheduled without waiting for them.",
        ),
        text(
            "backup-key",
            "The snapshot's key file or a recovery file, for -restore, which also accepts s3:// URLs.",
            "path",
        ),
        Flag("server", "Run in server mode. Add -client to also run as a client."),
        *_SHARED,
    ),
    operands=(0, None),
    general=False,
)
def init(call: Call) -> int:
    """Create or restore a cluster."""
    options = call.options
    if options.on("client") and not options.on("server"):
        raise UsageError("The first host of a cluster must be a server: add -server")
    email = options.text("acme-email")
    if "acme-email" in options.given and not re.fullmatch(
        r"[\w.+%'=-]{1,64}@[\w.-]{1,189}", email, re.ASCII
    ):
        raise UsageError(f'-acme-email must be an email address, not "{email}"')
    if "ssh" in options.given:
        from nomadpy.cli.commands.cluster.remote.run import create_cluster

        create_cluster(call)
        return 0
    if call.operands:
        raise UsageError("To set up other hosts, put -ssh before the first one")
    for flag in INIT_FLAGS:
        if flag.name in options.given:
            raise UsageError(f"-{flag.name} requires -ssh")
    require_linux()
    return _init_this_host(call)


def _init_this_host(call: Call) -> int:
    from nomadpy.provisioning.local.init_steps import create_cluster, enable_acme_here

    server, client = call.options.on("server"), call.options.on("client")
    region, snapshot = call.options.text("region"), call.options.text("restore")
    with _explained("restoring the cluster" if snapshot else "creating the cluster"):
        hosts_lost = call.options.on("all-hosts-lost")
        if hosts_lost and not snapshot:
            raise UsageError("-all-hosts-lost requires -restore")
        backup = None
        if snapshot:
            from nomadpy.local.snapshots import SnapshotSource
            from nomadpy.provisioning.local.restoring import Backup

            source = SnapshotSource(snapshot, key_file=call.options.text("backup-key"))
            backup = Backup(source, hosts_lost=hosts_lost)
            region = region or backup.region
            if not backup.is_of_region(region):
                raise UsageError(
                    f'-region is "{region}", but the snapshot is from region "{backup.region}"'
                )
        machine = _machine(call, server=server, client=client, region=region, founding=True)
        if not (machine.server or machine.client):
            machine = machine._replace(server=True, client=True)
        elif not machine.server:
            raise CliError(
                f"{machine.config_dir} configures only a client. Add -server to start a cluster on this host, "
                "or use `nomadpy cluster join -adopt`."
            )
        _install_packages(call, machine)
        if call.options.on("dry-run"):
            from nomadpy.config.cluster_defaults import new_cluster_settings

            say(f"# {machine.defaults_file}\n{defaults_text(new_cluster_settings())}")
            return _show(machine)
        create_cluster(machine, _PRINTED, as_service=_as_service(call), backup=backup)
        if email := call.options.text("acme-email"):
            enable_acme_here(machine, email, _PRINTED)
    return 0


@command(
    "cluster join [options] <token>",
    """Add this host to a cluster, using a token from `nomadpy cluster init` or `nomadpy cluster token create`.

Verifies the server against the token, gets a certificate, starts the agent, and waits until the cluster accepts it. The
private key never leaves this host. The token's role determines whether it becomes a server or a client.

It is safe to rerun. A member that is cut off, for example by an expired certificate, rejoins with its configuration,
node ID and tasks. A working member is left as it is, except that -server gives a client the server role too.""",
    examples=(
        "nomadpy cluster join $JOIN_TOKEN",
        "nomadpy cluster join -disposable -install-packages $POOL_TOKEN",
        "nomadpy cluster join -adopt /etc/nomad.d $JOIN_TOKEN",
    ),
    flags=(
        Flag("client", "Run a client, which runs jobs."),
        Flag(
            "disposable",
            "Drain this client and leave the cluster when its agent is stopped or the host shuts down, as in an autoscaling group.",
        ),
        many(
            "server-address",
            "A server to try before those in the token, which may have been replaced. "
            "Accepts a host, exec=COMMAND or provider=aws, like retry_join. Can be repeated.",
            "address",
        ),
        Flag("server", "Run a server. Requires a server token. Add -client to run both."),
        *_SHARED,
    ),
    operands=(1, 1),
    general=False,
)
def join(call: Call) -> int:
    """Join or rejoin a cluster."""
    require_linux()
    from nomadpy.agent.servers.discovery import syntax_errors
    from nomadpy.pki.join_token import decode
    from nomadpy.provisioning.local.join_steps import join_cluster

    with _explained("joining the cluster"):
        token = decode(call.operand())
        server, client = call.options.on("server"), call.options.on("client")
        machine = _machine(call, server=server, client=client, region=token.region, founding=False)
        if not (machine.server or machine.client):
            machine = machine._replace(server=token.role == "server", client=token.role == "client")
        if machine.server and token.role != "server":
            raise CliError(
                "Error joining the cluster: this token is for clients, not for servers.\n"
                "Create a server token with: nomadpy cluster token create -server"
            )
        machine = machine._replace(
            node_pool=token.node_pool, disposable=call.options.on("disposable")
        )
        if machine.server and machine.disposable:
            raise UsageError("A server cannot be disposable. Use a client token, or add -client.")
        _install_packages(call, machine)
        if call.options.on("dry-run"):
            for error in syntax_errors(call.options.many("server-address")):
                _PRINTED.warn(f"Warning: a -server-address has no effect: {error}.")
            return _show(machine, [f"RPC ADDRESS OF {server}" for server in token.servers])
        join_cluster(
            machine,
            token,
            _PRINTED,
            server_entries=call.options.many("server-address"),
            now=now_ns() / 1e9,
            as_service=_as_service(call),
            adds_server=server,
        )
    return 0


@command(
    "cluster address [options] [<host>]",
    """Change a host's cluster address or public address. The host is a node name or USER@HOST, and defaults to this machine.

RPC, tunnels and task ports all use the cluster address. Over SSH, the command first checks that the other hosts reach
it. The agent restarts, and gets its former configuration back if it does not rejoin. Tasks keep running, and keep their
ports until they are replaced.""",
    examples=(
        "nomadpy cluster address -advertise 10.0.0.2 web1",
        "nomadpy cluster address -public-address 203.0.113.10 web1",
    ),
    flags=(
        text("advertise", "IP address that other hosts use to reach this one.", "addr"),
        PUBLIC_ADDRESS,
        *(flag for flag in _SHARED if flag.name in ("config-dir", "data-dir", "no-service")),
        *ADDRESS_FLAGS,
    ),
    operands=(0, 1),
)
def address(call: Call) -> int:
    """Change a host's addresses."""
    if not (call.options.text("advertise") or call.options.text("public-address")):
        raise UsageError("Pass -advertise, -public-address or both")
    if call.operands:
        from nomadpy.cli.commands.cluster.remote.run import change_host_address

        change_host_address(call)
        return 0
    from nomadpy.provisioning.local.address_steps import change_address

    with _explained("changing the address"):
        machine = _machine(call, server=False, client=False, region="", founding=False)
        change_address(
            machine._replace(raw_exec=False),
            _PRINTED,
            as_service=_as_service(call),
            dry_run=call.options.on("dry-run"),
        )
    return 0


def _install_packages(call: Call, machine: Machine) -> None:
    if not call.options.on("install-packages"):
        return
    from nomadpy.cli.progress.installation import InstallationProgress
    from nomadpy.provisioning.host import packages
    from nomadpy.provisioning.host.process import HostError

    names = packages.missing_for_clock() + (packages.missing_for_client() if machine.client else [])
    supported = packages.is_supported()
    say(packages.plan(names, supported=supported))
    if call.options.on("dry-run") or not (names and supported):
        return
    if os.geteuid() != 0:
        raise CliError("-install-packages requires root. Rerun this command with sudo.")
    try:
        progress = InstallationProgress(call.options)
        with progress.step("this host", "Finished installing packages", say) as report:
            warnings = packages.install(report, names)
        for warning in warnings:
            warn(f"Warning: {warning}")
    except HostError as error:
        raise CliError(str(error)) from error


@contextmanager
def _explained(operation: str) -> Iterator[None]:
    try:
        yield
    except NomadError as error:
        raise CliError(f"Error {operation}: {error.message}") from error
    except OSError as error:
        raise CliError(f"Error {operation}: {error.filename}: {error.strerror}") from error


def _machine(call: Call, *, server: bool, client: bool, region: str, founding: bool) -> Machine:
    """Return the machine that the flags and any adopted files describe. It has no role if neither names one."""
    options = call.options
    root = os.geteuid() == 0
    data, adopted = options.text("data-dir"), options.text("adopt")
    if adopted and options.text("config-dir"):
        raise UsageError(
            "-adopt sets the configuration directory, so it cannot be combined with -config-dir"
        )
    default = Path("/var/lib/nomadpy") if root else Path.home() / ".nomadpy"
    data_dir = Path(os.path.abspath(data)) if data else default
    if config := adopted or options.text("config-dir"):
        config_dir = Path(os.path.abspath(config))
    else:
        config_dir = data_dir / "config" if data or not root else Path("/etc/nomadpy")
    machine = Machine(
        config_dir=config_dir,
        data_dir=data_dir,
        server=server,
        client=client,
        region=region or "global",
        dc=options.text("dc"),
        node=options.text("node"),
        bind=options.text("bind"),
        raw_exec=options.on("raw-exec"),
        advertise=advertised_host(options.text("advertise")),
        public_address=public_address(options.text("public-address")),
    )
    if adopted or exists(config_dir / ADOPTED_CONFIG):
        from nomadpy.provisioning.local.adoption import adopt

        return adopt(machine, own_data_dir=bool(data), own_region=bool(region), founding=founding)
    # Without root, raw_exec is the only built-in way to run a process.
    return machine._replace(raw_exec=machine.raw_exec or not root)


def _as_service(call: Call) -> bool:
    from nomadpy.provisioning.local.service import has_systemd

    return has_systemd() and not call.options.on("no-service")


def _show(machine: Machine, servers: Sequence[str] = ()) -> int:
    from nomadpy.provisioning.local.adoption import describe_adoption
    from nomadpy.provisioning.local.plan import Plan
    from nomadpy.provisioning.local.service import has_systemd, program, service_user
    from nomadpy.provisioning.local.units import unit

    if machine.adopted or exists(machine.config_file):
        plan = Plan(machine, _PRINTED)
        describe_adoption(plan, _PRINTED)
        machine = plan.machine
    say(f"# {machine.config_file}\n{configuration(machine, servers)}")
    say(f"# Certificates and keys: {machine.ca}, {machine.tls_dir}/")
    if has_systemd():
        unit_text = unit(machine, start=program(), user=service_user(machine))
        say(f"\n# /etc/systemd/system/nomadpy.service\n{unit_text}")
    return 0
