"""Read the status of databases and their members."""

from __future__ import annotations

import contextlib
import re

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.settings import proposed
from nomadpy.api_client.views import view, views
from nomadpy.models.access.variable import Variable
from nomadpy.models.base import Wire
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import JobListStub
from nomadpy.postgres import members, record, volumes
from nomadpy.postgres.members import Member, Replica
from nomadpy.postgres.record import Database, find


class Listed(Wire, frozen=True):
    """What a database's job shows, even to a token that cannot read its variable."""

    name: str
    namespace: str
    id: str
    health: str


class Summary(Listed, frozen=True):
    """A database's settings, without its secrets."""

    reason: str
    primary: str
    replicas: str
    attached: str
    replication: str
    backups: str


class MemberStatus(Wire, frozen=True):
    """lag: in bytes, if it is a streaming replica."""

    node: str
    alloc: str
    role: str
    state: str
    lag: int | None
    version: str


class Status(Summary, frozen=True):
    """last_backup_time: in Unix nanoseconds, or 0 if it is unknown."""

    last_backup_time: int
    spare_nodes: list[str]
    problems: list[str]
    members: list[MemberStatus]


def list_databases(client: Client) -> list[Listed]:
    """Return a summary of each readable database, and what the jobs show of the others. Raises CliError."""
    rows: dict[tuple[str, str], Listed] = {}
    for variable in views(Variable, find(client, "/v1/vars", prefix="nomad/jobs/")):
        if match := re.fullmatch(r"nomad/jobs/([^/]+)/postgres", variable.path):
            settings = client.settings._replace(namespace=variable.namespace)
            with (
                contextlib.closing(Client(settings)) as scoped,
                contextlib.suppress(record.NotDatabaseError),
            ):
                is_readable = find(scoped, record.route(match[1]), optional=True)
                if is_readable and (database := record.load(scoped, match[1])):
                    rows[database.namespace, database.name] = _summary(scoped, database)
    for job in views(JobListStub, find(client, "/v1/jobs", optional=bool(rows), meta=True)):
        database_id = (job.meta or {}).get("nomadpy_postgres")
        if database_id and not job.parent_id:
            health = (job.health and job.health.state) or job.status
            row = Listed(job.id, job.namespace, database_id, health)
            rows.setdefault((job.namespace, job.id), row)
    return [rows[key] for key in sorted(rows)]


def read_status(client: Client, database: Database) -> Status:
    """Query a database's members. Raises CliError."""
    summary, current = _summary(client, database), members.read(client, database.name)
    leader = members.primary_of(current)
    rows = [
        _row(member, leader.replicas.get(member.name) if leader else None) for member in current
    ]
    problems = [f"{m.node}: {problem}" for m in current for problem in m.problems.values()]
    problems += _failover_advice(client, current)
    backup_ns = leader.last_backup_s * 10**9 if leader else 0
    spare = volumes.active_nodes(client, database) - volumes.unusable_nodes(client)
    spare = spare - {member.node_id for member in current} if current else set()
    return Status(
        **msgspec.structs.asdict(summary),
        last_backup_time=backup_ns,
        spare_nodes=sorted(spare),
        problems=problems,
        members=rows,
    )


def _failover_advice(client: Client, current: list[Member]) -> list[str]:
    if {member.state for member in current} != {"not streaming", "disconnected"}:
        return []
    replica = next(member for member in current if member.state == "not streaming")
    patronictl = proposed(client.settings, "alloc exec", [replica.alloc_id[:8], "patronictl"])
    return [
        "There is no primary. A replica that may lack commits does not take over on its own.",
        f"If the other hosts are permanently off, promote the one with the least lag: {patronictl} failover",
    ]


def _summary(client: Client, database: Database) -> Summary:
    without_job = "deleted (data kept)" if database.state == "ready" else database.state
    document = find(client, f"/v1/job/{database.name}/health")
    health = view(JobHealth, document or JobHealth(state=without_job))
    replication = "synchronous, strict" if database.members > 2 else "synchronous"
    if database.replication == "async":
        replication = "asynchronous"
    return Summary(
        name=database.name,
        namespace=database.namespace,
        id=database.id,
        health=health.state,
        reason=health.reason,
        primary=database.address(),
        replicas=database.address(replica=True),
        attached=database.allow_from,
        replication=replication if database.members > 1 else "none",
        backups=database.backup or "none",
    )


def _row(member: Member, replica: Replica | None) -> MemberStatus:
    role = "sync replica" if replica and replica.sync else member.role or "-"
    lag = max(replica.lag_bytes, 0) if replica else None
    version = "{}.{}".format(*divmod(member.version, 10000)) if member.version else "-"
    return MemberStatus(member.node, member.alloc_id, role, member.state, lag, version)
