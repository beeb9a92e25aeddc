"""Find a database, deploy its settings, wait for its members, and run commands in them."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator

from nomadpy._postgres import job, members, record
from nomadpy._postgres.members import Member
from nomadpy._postgres.record import Database, find
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.alloc.exec import _connect
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import now_ns, say, warn
from nomadpy.cli.progress.retrying_reads import SteadyReader
from nomadpy.runtime.printable import one_line

STALL_S = 300
"""How long a wait lasts without progress, unless data is being copied."""
_COPYING = ("restoring", "creating replica")
_BACKING_UP = "taking a backup"


class SeedError(CliError):
    """The first member could not create or restore the data."""


class StalledError(CliError):
    """The members made no progress."""


class BackupError(CliError):
    """The database works, but its backups do not."""


def hint(call: Call, command: str, *words: str) -> str:
    """Return a `postgres` command line for the same cluster and namespace."""
    return proposed(call.client.settings, f"postgres {command}", words)


def load(call: Call, name: str) -> Database | None:
    """Return a database with the settings that its job has now."""
    database = record.load(call.client, name)
    if database is not None and (deployed := job.deployed(call.client, database)):
        job.adopt_edits(database, deployed)
    return database


def require(call: Call, *, deployed: bool = True) -> Database:
    """Return the database that the first argument names. Raises CliError."""
    name = call.operand()
    if (database := load(call, name)) is None:
        raise CliError(f'Database "{name}" not found. To list them, run: {hint(call, "status")}')
    if deployed and job.deployed(call.client, database) is None:
        start = hint(call, "create", name)
        raise CliError(f'Database "{name}" is not running. To start it, run: {start}')
    return database


def deploy(call: Call, database: Database, *, start: bool = False) -> None:
    """Store the settings and submit the job. If the job is rejected, restore the settings."""
    previous = record.load(call.client, database.name)
    record.save(call.client, database)
    try:
        warnings = job.submit(call.client, database, start=start)
    except CliError:
        if previous is not None and not start:
            previous.index = database.index
            record.save(call.client, previous)
        raise
    if warnings and start:
        warn(warnings)


def poll(seconds: float) -> Iterator[None]:
    """Yield about once a second."""
    deadline_ns = now_ns() + seconds * 1e9
    while now_ns() < deadline_ns:
        yield
        sys.stdout.flush()
        time.sleep(1)  # noqa: TID251


def primary(call: Call, name: str, *, other_than: str = "") -> Member:
    """Return the primary, waiting out a failover. other_than: an allocation ID. Raises CliError."""
    for _ in poll(45):
        current = members.read(call.client, name)
        if (member := members.primary_of(current)) and member.alloc_id != other_than:
            return member
        if not current:
            break
    raise CliError(f'Database "{name}" has no primary. See: {hint(call, "status", name)}')


def wait_for_synchronous_replica(call: Call, name: str) -> None:
    """Wait until commits no longer wait for a replica to follow a new primary. Raises CliError."""
    for _ in poll(STALL_S):
        leader = members.primary_of(members.read(call.client, name))
        if leader and any(replica.sync for replica in leader.replicas.values()):
            return
    raise StalledError(
        f'Database "{name}" has no synchronous replica, so commits may be waiting. See: {hint(call, "status", name)}'
    )


def execute(call: Call, member: Member, *command: str) -> int:
    """Run a command in a member with the terminal attached, and return its exit code."""
    query = {"task": job.TASK, "command": json.dumps(command)}
    sys.stdout.flush()
    return _connect(call, f"/v1/client/allocation/{member.alloc_id}/exec", query)


def perform(call: Call, member: Member, action: str) -> None:
    """Run one of the image's commands. Raises CliError."""
    without_terminal = Call(Options({"i": False, "t": False}), [])
    without_terminal.client = call.client
    if execute(without_terminal, member, "python3", "-m", "member", action):
        raise CliError(one_line(f"The {action} failed on node {member.node}."))


def wait_until_ready(call: Call, database: Database, *, backups: bool = False) -> list[Member]:
    """Print progress until the job is deployed and fully replicated, and optionally backed up. Raises CliError."""
    name, seen, progress_ns = database.name, set(), now_ns()
    reader = SteadyReader(call.client, warn)
    for _ in poll(float("inf")):
        listed = reader.retry(lambda: members.read(call.client, name))
        current = [m for m in listed if m.state != "disconnected"]
        leader = members.primary_of(current)
        if leader is not None and database.state == "creating":
            database.state = "ready"
            record.save(call.client, database)
        for member in current:
            if member.state == "failed" and database.state == "creating":
                raise SeedError(one_line(member.problems["member"]))
        reason = reader.retry(lambda: _deployment_wait(call, name))
        reason = reason or _replication_wait(database, current)
        if not reason and backups and database.backup and leader is not None:
            reason = _backup_wait(database, leader)
        if not reason:
            return current
        states = ", ".join(f"{member.node} {member.state}" for member in current)
        if (progress := (states, reason, *(m.alloc_id for m in current))) not in seen:
            seen.add(progress)
            say(one_line(f"  {states or 'no members'} ({reason})"))
            progress_ns = now_ns()
        if reason == _BACKING_UP or any(member.state in _COPYING for member in current):
            progress_ns = now_ns()
        if now_ns() - progress_ns > STALL_S * 1e9:
            break
    details = proposed(call.client.settings, "job status", [name])
    raise StalledError(
        one_line(f'Database "{name}" is not ready: {reason}. It keeps trying. See: {details}')
    )


def _deployment_wait(call: Call, name: str) -> str:
    path = f"/v1/job/{name}"
    deployed, deployment = find(call.client, path), find(call.client, f"{path}/deployment")
    if deployed is None or deployed["Stop"]:
        raise CliError(f"The job is stopped. To start it, run: {hint(call, 'create', name)}")
    health = find(call.client, f"{path}/health")
    status = "pending"
    if deployment and deployment["JobModifyIndex"] >= deployed["JobModifyIndex"]:
        status = deployment["Status"]
    if status == "successful" or health["State"] == "healthy":
        return ""
    if status == "failed":
        undo = proposed(call.client.settings, "job rollback", [name])
        raise CliError(one_line(f"{health['Reason']}. To undo the change, run: {undo}"))
    # Checks fail while members start, and their states say more.
    is_routine = health["State"] == "deploying" or "check" in health["Reason"]
    return "deploying" if is_routine else health["Reason"]


def _replication_wait(database: Database, current: list[Member]) -> str:
    if (leader := members.primary_of(current)) is None:
        return "no primary"
    if len(current) != database.members:
        return f"{len(current)} of {database.members} members"
    return leader.problems.get("replicas") or leader.problems.get("member", "")


def _backup_wait(database: Database, leader: Member) -> str:
    if leader.backup_revision != database.backup_revision:
        return _BACKING_UP
    if error := leader.problems.get("backups"):
        raise BackupError(one_line(f"The database is running, but cannot be backed up: {error}"))
    return ""
