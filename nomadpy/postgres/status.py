"""Read the status of databases and their members."""

import contextlib
import itertools
import re
from collections.abc import Iterator

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.jobs import job_document, read_health
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.models.access.variable import Variable
from nomadpy.models.base import Wire
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.postgres import catalog, control, job, members, record, volumes
from nomadpy.postgres.members import Member, Replica
from nomadpy.postgres.record import Database
from nomadpy.runtime.clock import SystemClock

_FAILOVER_NS = 60 * 10**9
"""An automatic failover takes less time than this."""
_MAX_SAMPLE_GAP_S = 100
_HIDDEN = "(not allowed)"
"""Stands for a setting that is stored with the database's secrets."""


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


class Query(Wire, frozen=True):
    """See `ReportedQuery`. `seconds` is the age of an active query, and otherwise of the session's transaction."""

    pid: int = msgspec.field(name="PID")
    database: str
    application: str
    state: str
    seconds: int
    blocked_by: list[int]
    text: str


class Status(Summary, frozen=True):
    """Times are in Unix nanoseconds, or 0 if unknown. size: in bytes. databases: the SQL databases with a login."""

    last_backup_time: int
    spare_nodes: list[str]
    problems: list[str]
    members: list[MemberStatus]
    restorable: list[catalog.Period]
    last_failover_time: int
    databases: list[str]
    connections: int | None
    connection_limit: int | None
    size: int | None
    queries: list[Query]


class History(Wire, frozen=True):
    """The primary's measurements, by Unix seconds. Size and lag are in bytes."""

    times: list[int]
    connections: list[int | None]
    size: list[int | None]
    lag: list[int | None]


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
                    rows[database.namespace, database.name] = _summary(
                        database, _health(scoped, database)
                    )
    stubs = find(client, "/v1/jobs", optional=bool(rows), meta=True, filter=job_filters.DATABASES)
    for stub in views(JobListStub, stubs):
        database_id = owning_database(stub)
        if database_id and not stub.parent_id:
            health = (stub.health and stub.health.state) or stub.status
            row = Listed(stub.id, stub.namespace, database_id, health)
            rows.setdefault((stub.namespace, stub.id), row)
    return [rows[key] for key in sorted(rows)]


def visible_database(client: Client, name: str) -> Database:
    """Return a database for `read_status`, or what its job shows if the token cannot read its variable. Raises CliError."""
    try:
        return control.require(client, name, deployed=False)
    except ApiError as error:
        document = job_document(client, name, optional=True) if error.code == 403 else None
        if document is None or not (database_id := owning_database(view(Job, document))):
            raise
    database = Database(
        name=name,
        namespace=document["Namespace"],
        id=database_id,
        state="ready",
        replication=_HIDDEN,
        backup=_HIDDEN,
    )
    job.adopt_edits(database, document)
    return database


def read_status(client: Client, database: Database) -> Status:
    """Query a database's members. Raises CliError."""
    current = members.read(client, database.name)
    health = _health(client, database)
    summary = _summary(database, observed_health(health, current))
    leader = members.primary_of(current)
    rows = [
        _row(member, leader.replicas.get(member.name) if leader else None) for member in current
    ]
    problems = [f"{m.node}: {problem}" for m in current for problem in m.problems.values()]
    problems += _start_problems(client, current)
    if SystemClock.now_ns() - health.since > _FAILOVER_NS:
        problems += _failover_advice(client, current, database.replication)
    periods = []
    if leader:
        is_archiving = leader.problems.keys().isdisjoint(("archiving", "backups"))
        periods = catalog.periods(leader.periods, is_archiving=is_archiving)
        problems += catalog.notes(periods, leader.backup_warnings)
    problems += _unfinished_work(client, database, current)
    backup_ns = leader.last_backup_s * 10**9 if leader else 0
    spare = volumes.active_nodes(client, database) - volumes.unusable_nodes(client)
    spare = spare - {member.node_id for member in current} if current else set()
    return Status(
        **msgspec.structs.asdict(summary),
        last_backup_time=backup_ns,
        spare_nodes=sorted(spare),
        problems=problems,
        members=rows,
        restorable=periods,
        last_failover_time=max((member.failover_s for member in current), default=0) * 10**9,
        databases=[] if database.backup == _HIDDEN else list(database.accounts_by_name),
        connections=leader.connections if leader else None,
        connection_limit=leader.connection_limit if leader else None,
        size=leader.size_bytes if leader else None,
        queries=[Query(*msgspec.structs.astuple(row)) for row in leader.queries] if leader else [],
    )


def observed_health(health: JobHealth, current: list[Member]) -> JobHealth:
    """Correct the job's health with the members' reports, which are ahead of their checks."""
    if not current or health.state not in ("healthy", "degraded"):
        return health
    if all(member.role != "primary" for member in current):
        return JobHealth(state="failing", reason="no member responds as the primary")
    problems = [problem for member in current for problem in member.problems.values()]
    if problems and health.state == "healthy":
        return JobHealth(state="degraded", reason=problems[0])
    return health


def read_history(client: Client, name: str) -> History:
    """Combine the last day's samples from the members that respond. Raises CliError."""
    samples: dict[int, list[int | None]] = {}
    for alloc in members.allocations(client, name):
        # A member that was never the primary has no file.
        with contextlib.suppress(CliError):
            rows = members.read_file(client, alloc.id, "history.json")
            samples |= {row[0]: row[1:] for row in rows}
    for before, after in itertools.pairwise(sorted(samples)):
        if after - before > _MAX_SAMPLE_GAP_S:
            samples[before + 1] = [None] * 3
    times = sorted(time_s for time_s in samples if time_s > SystemClock.now_ns() / 1e9 - 86400)
    return History(times, *([samples[time_s][column] for time_s in times] for column in range(3)))


def start_error(log: str) -> str:
    """Return PostgreSQL's last fatal error since it last accepted connections, or ""."""
    error = detail = ""
    for level, text in re.findall(r"\b(LOG|FATAL|PANIC):  (.*)", log):
        if text.startswith("database system is ready"):
            error = ""
        elif level == "LOG":
            detail = text
        elif not text.startswith(("the database system is", "terminating ")):
            error = f"{text}: {detail}" if text.endswith("contains errors") else text
    return error[:500]


def _start_problems(client: Client, current: list[Member]) -> Iterator[str]:
    for member in current:
        is_down = re.search("start|stopped|crashed|pending", member.state)
        if is_down and (error := start_error(members.read_log_tail(client, member.alloc_id))):
            alloc = member.alloc_id[:8]
            logs = format_command(client.settings, "alloc logs", ["-stderr", alloc])
            patronictl = format_command(client.settings, "alloc exec", [alloc, "patronictl"])
            yield f"{member.node}: PostgreSQL has not started. Its last error is: {error}. See: {logs}"
            yield f"If a parameter is the cause, remove it: {patronictl} edit-config --force --pg NAME="


def _unfinished_work(client: Client, database: Database, current: list[Member]) -> Iterator[str]:
    def hint(command: str, *flags: str) -> str:
        return control.hint(client, command, *flags, database.name)

    if names := sorted({name for member in current for name in member.pending_restart}):
        yield f"A restart is pending for {', '.join(names)}. Run: {hint('restart')}"
    for member in current:
        if member.unarchived and database.backup:
            yield f"{member.node} still has to archive {member.unarchived} of its WAL segments."
    for name, account in database.accounts_by_name.items():
        if account.previous:
            yield f"An old password still works. Run: {hint('rotate', '-database', name)}"
    if any(member.is_outdated for member in current):
        yield f"The image is from an earlier nomadpy, and does not check its backups. Run: {hint('update')}"


def _failover_advice(client: Client, current: list[Member], replication: str) -> list[str]:
    if {member.state for member in current} != {"not streaming", "disconnected"}:
        return []
    if any(member.can_take_over for member in current):
        return []
    replica = next(member for member in current if member.state == "not streaming")
    patronictl = format_command(client.settings, "alloc exec", [replica.alloc_id[:8], "patronictl"])
    lacking = "is over 1 MiB behind" if replication == "async" else "may lack commits"
    return [
        f"There is no primary. A replica that {lacking} does not take over on its own.",
        f"If the other hosts are permanently off, promote the one with the least lag: {patronictl} failover",
    ]


def _health(client: Client, database: Database) -> JobHealth:
    without_job = "deleted (data kept)" if database.state == "ready" else database.state
    return read_health(client, database.name) or JobHealth(state=without_job)


def _summary(database: Database, health: JobHealth) -> Summary:
    replication = "synchronous, strict" if database.members > 2 else "synchronous"
    if database.replication == "async":
        replication = "asynchronous"
    elif database.replication == _HIDDEN:
        replication = _HIDDEN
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
