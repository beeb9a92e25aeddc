"""The flags and help of the commands that manage hosts over SSH."""

from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, text
lazy from nomadpy.cli.commands.cluster.remote.run import (
    add_hosts,
    download_software,
    move_host_data,
    reboot_hosts,
    recover_quorum,
    remove_host,
    repair_hosts,
    replace_host,
    upgrade_hosts,
)

_SSH = (
    many(
        "ssh-option",
        "An option for ssh, such as IdentityFile=~/.ssh/prod. Can be repeated.",
        "key=value",
    ),
    Flag("yes", "Do not prompt for confirmation after showing the plan."),
)
_WHEELS = text(
    "wheels",
    "For offline hosts, upload the runtime from this directory, which `cluster download` fills.",
    "path",
)
_POLICIES = Flag(
    "policies",
    "Also compile the library for admission policies, which is not prebuilt for aarch64 servers.",
)
_DRY_RUN = Flag("dry-run", "Show the plan without changing anything.")
_IGNORE_LOCK = Flag(
    "ignore-lock", "Do not wait for another command that is restarting or removing a host."
)
_USER = text(
    "ssh-user",
    "The user for hosts that were not set up from this machine. Defaults to root.",
    "user",
)
VERBOSE_INSTALL = Flag("verbose", "Print each step of the installation, even in a terminal.")
PUBLIC_ADDRESS = text(
    "public-address",
    "IP address at which users reach the host, for URLs and DNS advice. Setup over SSH detects it.",
    "addr",
)
CHECK_FLAGS = (
    Flag("open-firewall", "Add the ufw or firewalld rules that the hosts lack, without prompting."),
    Flag("ignore-checks", "Continue even if the checks of the hosts and their network fail."),
)
ADDRESS_FLAGS = (*CHECK_FLAGS, _IGNORE_LOCK, _DRY_RUN, _USER, *_SSH)
INIT_FLAGS = (
    text(
        "context", "With -ssh, the name of the context to save. Defaults to the node name.", "name"
    ),
    Flag(
        "tunnel",
        "With -ssh, reach the API through SSH. This is the default if port 4646 is unreachable.",
    ),
    *CHECK_FLAGS,
    _WHEELS,
    *_SSH,
)
"""The flags of `cluster init` that require -ssh."""
_NEW_HOST = (
    text(
        "advertise",
        "Address that other hosts use to reach this one. For one host only.",
        "addr",
    ),
    PUBLIC_ADDRESS,
    *CHECK_FLAGS,
    text("bind", "Address to listen on. For one host only.", "addr"),
    text("node", "Node name. Defaults to the hostname. For one host only.", "name"),
    text("dc", "Datacenter. Defaults to the server's datacenter.", "datacenter"),
    Flag("raw-exec", "Enable the raw_exec driver."),
    Flag("install-packages", "Install missing distribution packages. Defaults to true."),
    _DRY_RUN,
    _WHEELS,
    VERBOSE_INSTALL,
    *_SSH,
)


@command(
    "cluster add [options] <user@host>...",
    """Add hosts to the cluster over SSH, as root or with sudo.

Measures how the hosts reach each other, chooses their addresses, and shows a plan. Then installs missing packages and
this version of nomadpy on all of them in parallel, and joins each with a single-use token. Hosts
become clients unless you pass -server, which also gives an existing client that role. It is safe to rerun. Requires a management token.""",
    examples=("nomadpy cluster add -server -client root@203.0.113.11 root@203.0.113.12",),
    flags=(
        Flag("server", "Run a server. Add -client to also run jobs."),
        Flag("client", "Run a client, which runs jobs."),
        *_NEW_HOST,
    ),
    operands=(1, None),
)
def add(call: Call) -> int:
    """Add hosts."""
    add_hosts(call)
    return 0


@command(
    "cluster upgrade [options] [<host>...]",
    """Upgrade every host, or the given ones, to this CLI's version over SSH. A host is a node name or USER@HOST.

Saves a snapshot and validates each host's configuration with the new version. Then restarts one agent at a time: the
servers with the leader last, and then the other clients. Tasks keep running. A host that does not become healthy is
rolled back, and the upgrade stops. Rerun the command to resume. It does not finalize the upgrade. Requires a management
token.""",
    examples=("nomadpy cluster upgrade", "nomadpy cluster upgrade -to 0.5.0+g8cf0ff64"),
    flags=(
        text(
            "to", "Go back to this version, which must still be installed on the hosts.", "version"
        ),
        text("timeout", "How long each host has to become healthy. Defaults to 3m.", "duration"),
        Flag("force", "After the timeout, restart an agent even if a server is down."),
        _IGNORE_LOCK,
        _DRY_RUN,
        _USER,
        _WHEELS,
        VERBOSE_INSTALL,
        *_SSH,
    ),
    operands=(0, None),
)
def upgrade(call: Call) -> int:
    """Upgrade hosts."""
    upgrade_hosts(call)
    return 0


@command(
    "cluster remove [options] <host>",
    """Remove a host from the cluster over SSH. The host is a node name or USER@HOST.

Drains it, moves its volumes, removes it from Raft, revokes its certificate, and uninstalls nomadpy. It stops if the
cluster would lose quorum or a volume would be left behind, and it never deletes data. It is safe to rerun. For a host
that is gone, use `nomadpy cluster replace`. Requires a management token.""",
    examples=("nomadpy cluster remove root@203.0.113.12",),
    flags=(
        Flag("leave-volumes", "Leave its volumes on its disk, where jobs can no longer use them."),
        _IGNORE_LOCK,
        _DRY_RUN,
        _USER,
        *_SSH,
    ),
    operands=(1, 1),
)
def remove(call: Call) -> int:
    """Remove a host."""
    remove_host(call)
    return 0


@command(
    "cluster reboot [options] [<host>...]",
    """Reboot every host, or the given ones, one at a time over SSH. A host is a node name or USER@HOST.

The plan shows which services will be down. Each host first hands over its stateless work, the floating IP, database
primaries and leadership. Volumes stay where they are. The next host follows once the cluster is healthy again. No alert
is sent unless a host exceeds the timeout. Requires a management token.""",
    examples=("nomadpy cluster reboot -update", "nomadpy cluster reboot -if-needed"),
    flags=(
        Flag("update", "Install the distribution's package updates before each reboot."),
        Flag("if-needed", "Reboot only the hosts whose installed updates require it."),
        text("timeout", "How long to wait for each step. Defaults to 10m.", "duration"),
        Flag("force", "After the timeout, reboot a host even if the cluster cannot spare it."),
        _IGNORE_LOCK,
        _DRY_RUN,
        _USER,
        *_SSH,
    ),
    operands=(0, None),
)
def reboot(call: Call) -> int:
    """Reboot hosts."""
    reboot_hosts(call)
    return 0


@command(
    "cluster move-data [options] <host> <directory>",
    """Move a host's data directory, with its volumes, to a new or empty directory on another disk, over SSH.

Most of the data is copied while tasks run. The host then hands over its work as for a reboot, and stops until every file
has been compared. The data directory becomes a symlink, and the original is kept. If the command is interrupted, run it
again. Docker's images stay where they are. Requires a management token.""",
    examples=("nomadpy cluster move-data web-1 /mnt/disk/nomadpy",),
    flags=(
        text(
            "timeout", "How long to wait for the cluster in each step. Defaults to 10m.", "duration"
        ),
        Flag("force", "After the timeout, stop the host even if the cluster cannot spare it."),
        _IGNORE_LOCK,
        _DRY_RUN,
        _USER,
        *_SSH,
    ),
    operands=(2, 2),
)
def move_data(call: Call) -> int:
    """Move a host's data."""
    move_host_data(call)
    return 0


@command(
    "cluster replace [options] <old> <user@new>",
    """Replace a dead host, given by name, address or ID, with a new one over SSH. The old host must stay powered off.

Shows which writes will be lost, and asks for confirmation. Then recovers the old host's volumes, revokes it, adds the new
host with the same roles, datacenter, node pool, class and metadata, and rebuilds lost database members. It stops if the
old host still responds. It is safe to rerun. Requires a management token.""",
    examples=("nomadpy cluster replace web2 root@203.0.113.14",),
    flags=(
        Flag("leave-volumes", "Continue without the volumes that cannot be recovered."),
        text(
            "timeout",
            "How long recovered jobs have to become healthy. Defaults to 10m.",
            "duration",
        ),
        _USER,
        *_NEW_HOST,
    ),
    operands=(2, 2),
)
def replace(call: Call) -> int:
    """Replace a dead host."""
    replace_host(call)
    return 0


@command(
    "cluster recover [options] <lost-host>...",
    """Recover from a lost quorum over SSH, given the names or IDs of the hosts that will not return. They must stay powered off.

Restarts the surviving servers as a cluster of their own, recovers the lost hosts' volumes from replicas or backups, and
revokes those hosts. It stops if one of them still responds. It is safe to rerun. Requires a management token.""",
    examples=("nomadpy cluster recover web2 web3",),
    flags=(
        text(
            "timeout",
            "How long recovered jobs have to become healthy. Defaults to 10m.",
            "duration",
        ),
        _DRY_RUN,
        _USER,
        *_SSH,
    ),
    operands=(1, None),
)
def recover(call: Call) -> int:
    """Recover from a lost quorum."""
    recover_quorum(call)
    return 0


@command(
    "cluster repair [options] <user@host>...",
    """Reinstall a damaged or incomplete installation over SSH.

Each host keeps its identity and its volumes, and must have this CLI's version. It works while the cluster is down, and is
safe to rerun.""",
    examples=("nomadpy cluster repair root@203.0.113.11",),
    flags=(_DRY_RUN, _POLICIES, _WHEELS, *_SSH),
    operands=(1, None),
    general=False,
)
def repair(call: Call) -> int:
    """Repair hosts."""
    repair_hosts(call)
    return 0


@command(
    "cluster download [options] <directory>",
    """Download this version's runtime for hosts that have no internet access.

Pass the directory to -wheels. It gets Python and the locked libraries, which are checked by hash, and keeps what it already has.""",
    examples=("nomadpy cluster download -arch=aarch64 wheels",),
    flags=(
        many(
            "arch",
            "The hosts' architecture: x86_64, which is the default, or aarch64. Can be repeated.",
            "name",
        ),
        _POLICIES,
    ),
    operands=(1, 1),
    general=False,
)
def download(call: Call) -> int:
    """Download the runtime."""
    download_software(call)
    return 0
