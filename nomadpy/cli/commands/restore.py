"""`cluster restore` and `backup restore`: bring back a whole cluster, or one application's data."""

from datetime import datetime

from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.cluster.remote.commands import CHECK_FLAGS, INIT_FLAGS, VERBOSE_INSTALL
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import say, stamp
from nomadpy.runtime.units import SECOND

_DRY_RUN = Flag("dry-run", "Show the plan without changing anything.")


@command(
    "cluster restore [options] <recovery-file> <user@host>...",
    """Turn fresh hosts into a cluster that was lost, with its applications, data and certificates.

It needs only the recovery file from `nomadpy backup enable`, and SSH access as root or with sudo. The hosts can be fewer
than before, and have other addresses. Jobs start once their data is back. The command stops if an old host still
responds. If it is interrupted, rerun it from any machine.""",
    examples=(
        "nomadpy cluster restore recovery.json root@203.0.113.20 root@203.0.113.21 root@203.0.113.22",
        "nomadpy cluster restore -rehearsal recovery.json root@203.0.113.30",
    ),
    flags=(
        Flag(
            "rehearsal",
            "Create a copy while the original runs. It never contacts the original's hosts, claims its floating IP, "
            "changes its backups, sends alerts or orders certificates. Its jobs stay stopped until you start them.",
        ),
        text(
            "to",
            "Use the backups from this time, such as 2026-03-01T14:05:00Z. Defaults to the latest.",
            "time",
        ),
        text(
            "context",
            "The name of the context to save. Defaults to restored, or rehearsal.",
            "name",
        ),
        Flag(
            "tunnel", "Reach the API through SSH. This is the default if port 4646 is unreachable."
        ),
        text(
            "advertise",
            "The addresses that the hosts reach each other at, in order and separated by commas.",
            "addrs",
        ),
        Flag("install-packages", "Install missing distribution packages. Defaults to true."),
        *(flag for flag in INIT_FLAGS if flag.name in ("wheels", "ssh-option", "yes")),
        *CHECK_FLAGS,
        _DRY_RUN,
        VERBOSE_INSTALL,
    ),
    operands=(2, None),
    general=False,
)
def cluster(call: Call) -> int:
    """Restore a cluster."""
    from nomadpy.cli.commands.cluster.remote.restore import restore_cluster

    restore_cluster(call, _until_ns(call))
    return 0


@command(
    "backup restore [options] -to <time> <application>",
    """Restore the data of a stack, job or database to an earlier time.

Stops the application, backs up its current data, restores its volumes and attached databases, and starts it again. Each
volume gets its last backup up to that time, and each database gets every commit up to it. Code and variables stay as they
are. If the command is interrupted, rerun it. Requires host-volume-delete.""",
    examples=("nomadpy backup restore -to 2026-03-01T14:05:00Z shop",),
    flags=(
        text("to", "The time, with its zone, such as 2026-03-01T14:05:00Z.", "time"),
        Flag(
            "databases",
            "Whether to restore attached databases. Defaults to true, but must be set if other jobs share one.",
        ),
        Flag("ignore-lock", "Do not wait for another command that is changing the stack."),
        Flag("yes", "Do not prompt for confirmation after showing the plan."),
        _DRY_RUN,
    ),
    operands=(1, 1),
)
def application(call: Call) -> int:
    """Restore one application."""
    from nomadpy.cli.commands.cluster.remote.terminal import confirm
    from nomadpy.cli.progress.restore_report import check_complete, print_parts
    from nomadpy.postgres.sessions import member_runner
    from nomadpy.restore.application import apply, plan_application
    from nomadpy.runtime.printable import one_line
    from nomadpy.stacks.lock import DeployLock

    if not (until_ns := _until_ns(call)):
        raise UsageError("-to is required. For a whole cluster, use `nomadpy cluster restore`")
    client, name, options = call.client, call.operand(), call.options
    with DeployLock(client, waits=not options.on("ignore-lock")) as lock:
        plan = plan_application(
            client,
            name,
            until_ns,
            databases=options.given.get("databases"),
            lock=None if options.on("dry-run") else lock,
        )
        parts = plan.progress.parts
        steps = [
            f'Stop "{name}", and back up its current data',
            *(
                f'Restore {part.kind} "{part.name}" to {stamp(part.time_ns)}'
                for part in parts
                if part.kind != "job"
            ),
            "Start the jobs that were running",
            *(f"Warning: {warning}" for warning in plan.warnings),
        ]
        if not confirm(call, list(map(one_line, steps)), required=True):
            return 0
        lock.confirm()
        apply(client, plan, member_runner(client))
    print_parts(parts)
    if undo_ns := plan.progress.undo_ns:
        flags = (
            [f"-databases={options.on('databases')}".lower()]
            if "databases" in options.given
            else []
        )
        say(
            f"To undo the restore, run: {format_command(client.settings, 'backup restore', [*flags, '-to', stamp(undo_ns), name])}"
        )
    check_complete(parts, "The data is restored, but these jobs do not work:")
    return 0


def _until_ns(call: Call) -> int:
    from nomadpy.postgres.changes import restore_time

    if "to" not in call.options.given:
        return 0
    value = call.options.text("to")
    restore_time(value)
    return max(SECOND, round(datetime.fromisoformat(value).timestamp() * 1e6) * 1000)
