"""Find a database, deploy its settings, wait for its members, and run commands in them."""

from collections.abc import Callable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.jobs import read_health
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.postgres import job, members, record
from nomadpy.postgres.members import Member
from nomadpy.postgres.record import Database
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

STALL_S = 300
"""How long a wait lasts without progress, unless data is being copied."""
_COPYING = ("restoring", "creating replica")
_BACKING_UP = "taking a backup"
Runner = Callable[[Member, list[str]], int]
"""Runs a command in a member, and returns its exit code. The front end decides where the output goes."""


class SeedError(CliError):
    """The first member could not create or restore the data."""


class StalledError(CliError):
    """The members made no progress."""


class BackupError(CliError):
    """The database works, but its backups do not."""


def hint(client: Client, command: str, *words: str) -> str:
    """Return a `postgres` command line for the same cluster and namespace."""
    return format_command(client.settings, f"postgres {command}", words)


def load(client: Client, name: str) -> Database | None:
    """Return a database with the settings that its job has now."""
    database = record.load(client, name)
    if database is not None and (deployed := job.deployed(client, database)):
        job.adopt_edits(database, deployed)
    return database


def require(client: Client, name: str, *, deployed: bool = True) -> Database:
    """Return a database that must exist. Raises CliError."""
    if (database := load(client, name)) is None:
        raise CliError(f'Database "{name}" not found. To list them, run: {hint(client, "status")}')
    if deployed and job.deployed(client, database) is None:
        start = hint(client, "create", name)
        raise CliError(f'Database "{name}" is not running. To start it, run: {start}')
    return database


def deploy(client: Client, database: Database, *, start: bool = False) -> None:
    """Store the settings and submit the job. If the job is rejected, restore the settings."""
    previous = record.load(client, database.name)
    record.save(client, database)
    try:
        warnings = job.submit(client, database, start=start)
    except CliError:
        if previous is not None and not start:
            previous.index = database.index
            record.save(client, previous)
        raise
    if warnings and start:
        client.warn(warnings)


def primary(client: Client, name: str, *, other_than: str = "") -> Member:
    """Return the primary, waiting out a failover. other_than: an allocation ID. Raises CliError."""
    for _ in poll(45):
        current = members.read(client, name)
        if (member := members.primary_of(current)) and member.alloc_id != other_than:
            return member
        if not current:
            break
    raise CliError(f'Database "{name}" has no primary. See: {hint(client, "status", name)}')


def capable_primary(client: Client, name: str) -> Member:
    """Return the primary, whose image must have the current commands. Raises CliError."""
    if (leader := primary(client, name)).is_outdated:
        raise CliError(
            f'This needs a newer image for "{name}". Run: {hint(client, "update", name)}'
        )
    return leader


def require_backups(client: Client, database: Database) -> None:
    """Raise CliError unless the database has a backup location."""
    if not database.backup:
        enable = hint(client, "update", "-backup", "LOCATION", database.name)
        raise CliError(f"The database has no backup location. To set one, run: {enable}")


def restored_to_s(client: Client, running: list[Member]) -> int:
    """Pass on the warnings of a restore, and return the time that it reached, or 0 if that is unknown."""
    for member in running:
        if member.restore_warning:
            client.warn(one_line(f"Warning: {member.restore_warning}"))
    if any(member.is_outdated for member in running):
        client.warn(
            "Warning: this database's image cannot detect missing WAL, so the restore may lack later commits. "
            "Run `nomadpy postgres update` on a database before you restore it."
        )
    return max(member.restored_to_s for member in running)


def wait_for_synchronous_replica(client: Client, name: str, timeout_s: float = STALL_S) -> None:
    """Wait until a replica follows the primary, and could take over from it. Raises CliError."""
    for _ in poll(timeout_s):
        if has_synchronous_replica(members.read(client, name)):
            return
    raise StalledError(
        f'Database "{name}" has no synchronous replica, so commits may be waiting. See: {hint(client, "status", name)}'
    )


def has_synchronous_replica(current: list[Member]) -> bool:
    """Return whether PostgreSQL and Patroni agree on a synchronous replica. Pure."""
    leader = members.primary_of(current)
    replicas = leader.replicas if leader else {}
    unrecorded = {member.name for member in current if member.is_sync_standby is False}
    return any(replica.sync and name not in unrecorded for name, replica in replicas.items())


def perform(run: Runner, member: Member, action: str) -> None:
    """Run one of the image's commands. Raises CliError."""
    if run(member, ["python3", "-m", "member", action]):
        raise CliError(one_line(f"The {action} failed on node {member.node}."))


def wait_until_ready(client: Client, database: Database, *, backups: bool = False) -> list[Member]:
    """Report progress until the job is deployed and fully replicated, and optionally backed up. Raises CliError."""
    name, seen, progress_ns = database.name, set(), SystemClock.now_ns()
    reader = RetryingReader(client, client.warn)
    for _ in poll():
        listed = reader.retry(lambda: members.read(client, name))
        current = [m for m in listed if m.state != "disconnected"]
        leader = members.primary_of(current)
        if leader is not None and database.state == "creating":
            database.state = "ready"
            record.save(client, database)
        for member in current:
            if member.state == "failed" and database.state == "creating":
                raise SeedError(one_line(member.problems["member"]))
        reason = reader.retry(lambda: _deployment_wait(client, name))
        reason = reason or replication_wait(database, current)
        if not reason and backups and database.backup and leader is not None:
            reason = _backup_wait(database, leader)
        if not reason:
            if not any(member.problems for member in current):
                reader.retry(lambda: _wait_for_checks(client, name))
            return current
        states = ", ".join(f"{member.node} {member.state}" for member in current)
        if (progress := (states, reason, *(m.alloc_id for m in current))) not in seen:
            seen.add(progress)
            client.report(one_line(f"  {states or 'no members'} ({reason})"), "database", name)
            progress_ns = SystemClock.now_ns()
        if reason == _BACKING_UP or any(member.state in _COPYING for member in current):
            progress_ns = SystemClock.now_ns()
        if SystemClock.now_ns() - progress_ns > STALL_S * 1e9:
            break
    details = format_command(client.settings, "job status", [name])
    raise StalledError(
        one_line(f'Database "{name}" is not ready: {reason}. It keeps trying. See: {details}')
    )


def _wait_for_checks(client: Client, name: str) -> None:
    """The job's health trails the members' reports by one interval of its checks."""
    health = JobHealth()
    for _ in poll(12):
        health = read_health(client, name) or JobHealth()
        if health.state == "healthy":
            return
    reason = f": {health.reason}" if health.reason else ""
    details = format_command(client.settings, "job status", [name])
    client.warn(
        one_line(
            f'Warning: the members of database "{name}" are running, but its job is not healthy yet{reason}. See: {details}'
        )
    )


def _deployment_wait(client: Client, name: str) -> str:
    path = f"/v1/job/{name}"
    deployed = view(Job, find(client, path) or Job(stop=True))
    deployment = view(Deployment, find(client, f"{path}/deployment") or {})
    if deployed.stop:
        raise CliError(f"The job is stopped. To start it, run: {hint(client, 'create', name)}")
    health = view(JobHealth, find(client, f"{path}/health"))
    is_current = deployment.job_modify_index >= deployed.job_modify_index
    status = deployment.status if is_current else "pending"
    if status == "successful" or health.state == "healthy":
        return ""
    if status == "failed":
        undo = format_command(client.settings, "job rollback", [name])
        raise CliError(one_line(f"{health.reason}. To undo the change, run: {undo}"))
    # Checks fail while members start, and their states say more.
    is_routine = health.state == "deploying" or "check" in health.reason
    return "deploying" if is_routine else health.reason


def replication_wait(database: Database, current: list[Member]) -> str:
    """Return why the database is not fully replicated, or ""."""
    if (leader := members.primary_of(current)) is None:
        return "no primary"
    if len(current) != database.members:
        return f"{len(current)} of {database.members} members"
    waiting = (member.problems.get("member", "") for member in current)
    return leader.problems.get("replicas") or next(filter(None, waiting), "")


def _backup_wait(database: Database, leader: Member) -> str:
    if leader.backup_revision != database.backup_revision:
        return _BACKING_UP
    if error := leader.problems.get("backups"):
        raise BackupError(one_line(f"The database is running, but cannot be backed up: {error}"))
    return ""
