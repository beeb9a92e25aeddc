"""The `postgres` commands that manage how applications connect."""

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.commands.postgres.data import DATABASE
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import say
from nomadpy.hcl.durations import duration_or_none
from nomadpy.postgres import (
    access,
    control,
)
from nomadpy.postgres.record import APP
from nomadpy.postgres.urls import DEFAULT_OPTIONS


@command(
    "postgres attach [options] <name> <job>...",
    "Let jobs connect to a database, and store its URL as DATABASE_URL in each job's variable, nomad/jobs/JOB. "
    "The jobs do not have to exist yet. A Compose service's job is STACK-SERVICE.",
    flags=(
        text("database", "Give the jobs their own SQL database and user with this name.", "name"),
        text("item", "The item's name, instead of DATABASE_URL or DATABASE_REPLICA_URL.", "name"),
        Flag(
            "replace",
            "Replace an item that has another value, and move the job's other URLs with it.",
        ),
        Flag("replica", "Store the replicas' URL, as DATABASE_REPLICA_URL."),
        text("url-options", f"The URL's query string. A new one gets {DEFAULT_OPTIONS}.", "query"),
    ),
    operands=(2, None),
    examples=("nomadpy postgres attach db shop-web shop-worker",),
)
def attach(call: Call) -> int:
    """Attach jobs."""
    (name, *jobs), options = call.operands, call.options
    wanted = access.Attachment(
        item=options.text("item"),
        is_replica=options.on("replica"),
        overwrite=options.on("replace"),
        account=options.text("database"),
        options=options.given.get("url-options"),
    )
    access.attach(call.client, name, jobs, wanted)
    return 0


@command(
    "postgres detach [options] <name> <job>...",
    "Block jobs from a database, including their open connections, and remove its URLs from their variables.",
    operands=(2, None),
    examples=("nomadpy postgres detach db shop-worker",),
)
def detach(call: Call) -> int:
    """Detach jobs."""
    access.detach(call.client, call.operand(), call.operands[1:])
    return 0


@command(
    "postgres rotate [options] <name>",
    "Give the attached jobs a new password. The old one keeps working until they have restarted and its "
    "connections have closed. The user in the URL alternates between NAME and NAME_alt, which acts as NAME.",
    flags=(
        DATABASE,
        Flag("force", "Revoke the old password now. Its open connections continue."),
        text("timeout", "How long to wait for the jobs. Defaults to 10m.", "duration"),
    ),
    operands=(1, 1),
    examples=("nomadpy postgres rotate db",),
)
def rotate(call: Call) -> int:
    """Rotate a password."""
    client, options = call.client, call.options
    if (wait_ns := duration_or_none(options.text("timeout", "10m"))) is None:
        raise UsageError("-timeout must be a duration such as 10m")
    database, account = control.require(client, call.operand()), options.text("database", APP)
    access.rotate(client, database, account, wait_s=wait_ns / 1e9, force=options.on("force"))
    return 0


@command(
    "postgres ca [options] <name>",
    "Print the CA certificate with which clients can verify the database (sslmode=verify-full).",
    operands=(1, 1),
    examples=("nomadpy postgres ca db",),
)
def ca(call: Call) -> int:
    """Print the CA certificate."""
    if not (pem := control.require(call.client, call.operand(), deployed=False).tls_ca):
        update = control.hint(call.client, "update", "-rebuild", call.operand())
        raise CliError(f"The database has no certificate yet. Run: {update}")
    say(pem.rstrip())
    return 0
