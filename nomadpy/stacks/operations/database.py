"""Give a stack the `nomadpy postgres` database that its Compose file declares. Functions raise CliError."""

import contextlib
from dataclasses import dataclass

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.jobs import job_document
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.stack_storage import DATABASE_KEY, DeclaredDatabase
from nomadpy.models.job_owner import owning_database
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.secret_references import UNKNOWN, references_in
from nomadpy.runtime.printable import in_sentence, one_line
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks, task_names
from nomadpy.stacks.releases.secrets import secret_items
lazy from nomadpy.postgres import access, lifecycle, record, urls
lazy from nomadpy.postgres.changes import Changes
lazy from nomadpy.postgres.sessions import member_runner


@dataclass(frozen=True)
class DatabasePlan:
    """What a deployment does before its services can use their database."""

    declared: DeclaredDatabase
    creates: bool
    jobs: list[str]
    """Those that are not attached yet."""

    def describe(self) -> list[str]:
        """Return the lines of a plan."""
        name, lines = self.declared.name, []
        if self.creates:
            lines.append(f'Creates the database "{name}", or starts it if its data was kept.')
        if self.jobs:
            lines.append(
                f'Gives {in_sentence(self.jobs)} the SQL database "{self.declared.sql_name}" in "{name}".'
            )
        return lines


def plan_database(client: Client, state: StackState, stack: Stack) -> DatabasePlan | None:
    """Return what is missing, or None if nothing is. This needs no permission to read a secret."""
    storage = stack.storage
    if storage is None or not storage.is_live or (declared := storage.database) is None:
        return None
    users = [job.id for job in stack.jobs if task_names(job.job) & declared.tasks]
    if not users:
        return None
    record.route(declared.name)  # This checks the name.
    document = job_document(client, declared.name, state.namespace)
    server = view(Job, document) if document else None
    if server and not owning_database(server):
        raise CliError(
            one_line(
                f'No changes were made: the job "{declared.name}" is not a `nomadpy postgres` database.'
            )
        )
    if server is None and not storage.can_build:
        create = format_command(
            client.settings, "postgres create", [declared.name], namespace=state.namespace
        )
        raise CliError(
            f'No changes were made: the database "{declared.name}" is not running. Run: {create}'
        )
    policy = server.network_policy if server else None
    allowed = (policy.allow_from or ()) if policy else ()
    jobs = [
        job_id
        for job_id in users
        if not _has_url(client, state, job_id, declared)
        or f"{state.namespace}/{job_id}" not in allowed
    ]
    return DatabasePlan(declared, server is None, jobs) if jobs else None


def _has_url(client: Client, state: StackState, job_id: str, declared: DeclaredDatabase) -> bool:
    """Raise CliError if the job's URL leads elsewhere, because replacing it would leave the service's data behind."""
    items = secret_items(client, f"nomad/jobs/{job_id}", state.namespace)
    if (text := items.get(declared.item)) is None:
        return False
    if text == UNKNOWN or references_in(text):
        # Only the running job shows where the URL leads.
        tasks = job_tasks(state.jobs.get(job_id, {}))
        return all(
            (task.meta or {}).get(DATABASE_KEY) in (None, declared.label) for _, task in tasks
        )
    url = urls.parse(text)
    if url and (url.server, url.account) == ((declared.name, state.namespace), declared.sql_name):
        return True
    words = [
        "-replace",
        "-item",
        declared.item,
        "-database",
        declared.sql_name,
        declared.name,
        job_id,
    ]
    switch = format_command(client.settings, "postgres attach", words, namespace=state.namespace)
    problem = f"No changes were made: {declared.item} of {job_id} leads to another database."
    if url:
        problem += f" To keep it, set `name: {url.server[0]}` and `database: {url.account}` in x-nomadpy-postgres."
    raise CliError(one_line(f"{problem} To switch without its data, run: {switch}"))


def provide_database(client: Client, namespace: str, plan: DatabasePlan) -> None:
    """Create the database if needed, and then the stack's SQL database, its user and its URLs. This can be repeated."""
    declared = plan.declared
    settings = client.settings._replace(namespace=namespace)
    with contextlib.closing(Client(settings, listener=client.listener)) as scoped:
        try:
            stored = record.load(scoped, declared.name)
        except ApiError as error:
            if error.code != 403:
                raise
            words = [
                "-item",
                declared.item,
                "-database",
                declared.sql_name,
                declared.name,
                *plan.jobs,
            ]
            commands = (
                [format_command(settings, "postgres create", [declared.name])]
                if plan.creates
                else []
            )
            commands.append(format_command(settings, "postgres attach", words))
            head = "No changes were made, because this token cannot give services access to a database. Deploy once with the deployer role, or have a deployer run:"
            raise CliError("\n  ".join([head, *commands])) from error
        if plan.creates or (stored and stored.state == "creating"):
            start = lifecycle.plan_create(scoped, declared.name, Changes())
            lifecycle.start(scoped, start, member_runner(scoped))
            client.report(f'Database "{declared.name}" is ready.')
        attachment = access.Attachment(item=declared.item, account=declared.sql_name)
        access.attach(scoped, declared.name, plan.jobs, attachment)
