"""Summarize what the `nomadpy postgres` databases that a stack is attached to survive."""

from collections.abc import Iterable

from nomadpy.api_client.client import Client, Settings, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import Stack
from nomadpy.models.cluster.backups import BackupItem, BackupOverview
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import DATABASE_META, Job, JobListStub
from nomadpy.models.jobs.preview import is_preview
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.units import duration_in_words


def database_summary(client: Client, namespace: str, stack: Stack) -> list[str]:
    """Return a line and the next steps for each attached database."""
    if is_preview(stack.name):
        return []
    try:
        databases = attached_databases(client, namespace, [job.id for job in stack.jobs])
    except CliError as error:
        # The deployment has succeeded regardless.
        return [f"Data: its databases could not be checked. {error}"]
    items = _backups(client, namespace) if databases else {}
    return [
        line
        for stub in databases
        for line in _describe(client.settings, namespace, stub, items.get(database_id(stub)))
    ]


def database_id(stub: JobListStub) -> str:
    """Return the ID under which `backup status` lists a database."""
    return (stub.meta or {})[DATABASE_META]


def attached_databases(
    client: Client, namespace: str, job_ids: Iterable[str | None]
) -> list[JobListStub]:
    """Return the databases that one of the jobs is attached to."""
    scope, users = {"namespace": namespace}, {f"{namespace}/{job_id}" for job_id in job_ids}
    query = scope | {"meta": "true", "filter": f'ParentID == "" and "{DATABASE_META}" in Meta'}
    databases = []
    for stub in views(JobListStub, client.get("/v1/jobs", query, doing="listing databases")):
        if owning_database(stub) is not None:
            document = client.get(f"/v1/job/{escaped(stub.id)}", scope, doing="reading a database")
            policy = view(Job, document).network_policy
            if policy and users.intersection(policy.allow_from or ()):
                databases.append(stub)
    return databases


def _backups(client: Client, namespace: str) -> dict[str, BackupItem]:
    """Return the databases' rows of `backup status` by ID, or none if they cannot be read."""
    try:
        overview = view(BackupOverview, client.get("/v1/backup", doing="querying backups"))
    except CliError:
        return {}
    return {
        item.id: item
        for item in overview.items
        if (item.kind, item.namespace) == ("database", namespace)
    }


def _describe(
    settings: Settings, namespace: str, stub: JobListStub, item: BackupItem | None
) -> list[str]:
    steps = []

    def suggest(purpose: str, command: str, *operands: str, scope: str = namespace) -> None:
        steps.append(
            f"  To {purpose}, run: {format_command(settings, command, operands, namespace=scope)}"
        )

    groups = (stub.job_summary and stub.job_summary.summary) or {}
    running = groups["postgres"].running if "postgres" in groups else 0
    place = {0: "not running", 1: "on one host only"}.get(running, f"on {running} hosts")
    if running == 1:
        suggest("replicate it", "postgres scale", stub.id, "3")
    if item is None:
        backups = "Its backups could not be checked"
    elif not item.is_covered:
        backups = "No off-site backup"
        if item.coverage == "none" and running:
            suggest("back it up", "backup enable", "URL", scope="")
    elif item.error:
        backups = "Its backups are failing"
        suggest("see why", "postgres status", stub.id)
    elif item.test.error:
        backups = "Its last test restore failed"
        suggest("see why", "backup status", scope="")
    elif item.backup_time:
        backups = f"Backed up {duration_in_words(SystemClock.now_ns() - item.backup_time)} ago"
    elif item.coverage == "own":
        backups = "It has its own backup location"
    else:
        backups = "The first off-site backup is pending"
    return [f'Data: database "{stub.id}" is {place}. {backups}.', *steps]
