"""Change PostgreSQL's parameters, and restart the members that need it, replicas first. All functions raise CliError."""

import contextlib
import re
from collections.abc import Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.settings import format_command
from nomadpy.postgres import control, members, operations, sessions
from nomadpy.postgres.control import Runner
from nomadpy.postgres.members import Member
from nomadpy.postgres.record import Database, Row
from nomadpy.runtime.printable import one_line

_MAX_VALUE = 1000
_REJOIN_S = 120
_STABLE_POLLS = 5
"""A member's status can be from before its restart."""


class RestartError(CliError):
    """A member did not come back."""


def parse(assignments: Sequence[str], resets: Sequence[str]) -> Row:
    """Return the values by name, with None for those to reset."""
    values: Row = {name.lower(): None for name in resets}
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not equals or len(value) > _MAX_VALUE or not value.isprintable():
            raise UsageError(
                f"Use NAME=VALUE, with one line of up to {_MAX_VALUE} characters, not {assignment[:60]!r}"
            )
        values[name.lower()] = value
    for name in values:
        if not re.fullmatch(r"[a-z_][a-z0-9_.]{0,126}", name):
            raise UsageError(f"{name[:60]!r} is not a parameter's name")
    return values


def read(client: Client, database: Database) -> Row:
    """Return the parameters that are set."""
    return dict(sessions.call(client, control.capable_primary(client, database.name), "parameters"))


def change(client: Client, database: Database, values: Row, run: Runner, *, restart: bool) -> None:
    """Validate and apply parameters. If a member then fails to restart, restore the previous ones."""
    leader = control.capable_primary(client, database.name)
    _reject_overridden(client, database, values)
    try:
        previous = sessions.call(client, leader, "update-parameters", values=values)
    except sessions.CommandError as error:
        raise CliError(f"Nothing was changed: {error}") from error
    if not restart and (pending := _pending(client, leader)):
        later = control.hint(client, "restart", database.name)
        client.report(f"A restart is pending for {', '.join(pending)}. To apply that, run: {later}")
        return
    try:
        if restart and any(_pending(client, member) for member in _running(client, database)):
            _roll(client, database, run, everyone=False)
    except RestartError as error:
        _restore(client, database, previous, error)
        raise CliError(f"{error}\nThe previous parameters were restored.") from error
    client.report("The parameters are in effect.")


def restart_all(client: Client, database: Database, run: Runner) -> None:
    """Restart PostgreSQL on every member."""
    try:
        sessions.call(client, control.capable_primary(client, database.name), "validate-parameters")
    except sessions.CommandError as error:
        raise CliError(f"Nothing was restarted: {error}") from error
    _roll(client, database, run, everyone=True)
    client.report(f'Restarted database "{database.name}".')


def _reject_overridden(client: Client, database: Database, values: Row) -> None:
    for member in _running(client, database):
        for name in sessions.call(client, member, "overridden-parameters"):
            if name.lower() in values:
                words = [member.alloc_id[:8], "psql", "-c", f"ALTER SYSTEM RESET {name}"]
                reset = format_command(client.settings, "alloc exec", words)
                raise CliError(
                    one_line(f"ALTER SYSTEM overrides {name} on {member.node}. First run: {reset}")
                )


def _running(client: Client, database: Database) -> list[Member]:
    return [m for m in members.read(client, database.name) if m.state in ("running", "streaming")]


def _pending(client: Client, member: Member) -> list[str]:
    return list(sessions.call(client, member, "pending-parameters"))


def _roll(client: Client, database: Database, run: Runner, *, everyone: bool) -> None:
    if problem := _wait_for_replicas(client, database, stable_polls=1):
        later = control.hint(client, "restart", database.name)
        raise CliError(
            one_line(f"Nothing was restarted ({problem}). Once that is fixed, run: {later}")
        )
    leader = control.primary(client, database.name)
    synchronous = {name for name, replica in leader.replicas.items() if replica.sync}
    replicas = [m for m in _running(client, database) if m.alloc_id != leader.alloc_id]
    for replica in sorted(replicas, key=lambda member: member.name in synchronous):
        if everyone or _pending(client, replica):
            _restart(client, database, replica)
    # A replica cannot lower a limit such as max_connections until its primary has.
    waiting = [replica for replica in replicas if _pending(client, replica)]
    if everyone or _pending(client, leader):
        if waiting or not replicas:
            _restart(client, database, leader)
        else:
            operations.switch_over(client, database, run)
            _require_rejoin(client, database, leader)
    for replica in waiting:
        _restart(client, database, replica)
    for member in _running(client, database):
        if names := ", ".join(_pending(client, member)):
            raise CliError(
                one_line(f"{member.node} has not applied {names}. Run the command again.")
            )


def _restart(client: Client, database: Database, member: Member) -> None:
    client.report(one_line(f"Restarting the {member.role} on {member.node}"))
    try:
        sessions.call(client, member, "restart")
    except sessions.CommandError as error:
        raise _failure(client, member, str(error)) from error
    _require_rejoin(client, database, member)


def _require_rejoin(client: Client, database: Database, member: Member) -> None:
    if problem := _wait_for_replicas(client, database, _STABLE_POLLS):
        raise _failure(client, member, problem)


def _failure(client: Client, member: Member, reason: str) -> RestartError:
    logs = format_command(client.settings, "alloc logs", ["-stderr", member.alloc_id[:8]])
    return RestartError(
        one_line(
            f"The rollout stopped, because {member.node} did not come back ({reason}). See: {logs}"
        )
    )


def _wait_for_replicas(client: Client, database: Database, stable_polls: int) -> str:
    """Return why the database is still not fully replicated, or ""."""
    streak, problem = 0, ""
    for _ in poll(_REJOIN_S):
        problem = control.replication_wait(database, _running(client, database))
        streak = 0 if problem else streak + 1
        if streak >= stable_polls:
            break
    return problem


def _restore(client: Client, database: Database, previous: Row, error: CliError) -> None:
    """Any member's Patroni can do this, and the one that failed then starts PostgreSQL again."""
    for member in members.read(client, database.name):
        with contextlib.suppress(CliError):
            sessions.call(client, member, "store-parameters", values=previous)
            return
    raise CliError(f"{error}\nThe previous parameters could not be restored. They were: {previous}")
