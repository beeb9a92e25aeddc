"""The `postgres` commands that change PostgreSQL's parameters."""

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.output import pairs, say
from nomadpy.postgres import (
    control,
    parameters,
)
from nomadpy.postgres.sessions import member_runner


@command(
    "postgres config [options] <name> [<parameter>=<value>...]",
    "Set PostgreSQL's parameters, or list those that are set. New values are tried on a scratch server first. If they "
    "need a restart, the replicas go first, and the change is undone if one of them fails.",
    flags=(
        Flag("no-restart", "Leave a restart pending until `postgres restart`."),
        many("reset", "Return a parameter to its default.", "parameter"),
        JSON,
    ),
    operands=(1, None),
    examples=("nomadpy postgres config db work_mem=16MB max_connections=200",),
)
def config(call: Call) -> int:
    """Show or change parameters."""
    values = parameters.parse(call.operands[1:], call.options.many("reset"))
    client, database = call.client, control.require(call.client, call.operand())
    if values:
        restarts = not call.options.on("no-restart")
        parameters.change(client, database, values, member_runner(client), restart=restarts)
    elif not call.formatted(current := parameters.read(client, database)):
        say(pairs(sorted(current.items())))
    return 0


@command(
    "postgres restart [options] <name>",
    "Restart PostgreSQL on one member at a time, replicas first, to apply pending parameters. It stops if a member fails.",
    operands=(1, 1),
    examples=("nomadpy postgres restart db",),
)
def restart(call: Call) -> int:
    """Restart the members."""
    database = control.require(call.client, call.operand())
    parameters.restart_all(call.client, database, member_runner(call.client))
    return 0
