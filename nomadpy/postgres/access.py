"""Give jobs access to a database, and rotate their passwords. All functions raise CliError."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.routes.instances import job_instances
from nomadpy.api_client.routes.lookups import find
from nomadpy.api_client.views import view, views
from nomadpy.models.access.variable import Variable
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.gotime import to_ns
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.jobs.job import Job
from nomadpy.postgres import control, members, record, sessions, urls
from nomadpy.postgres.record import APP, SECOND_LOGIN, Account, Database, Login, put_variable
from nomadpy.runtime.printable import in_sentence, one_line

MAX_ACCOUNTS = 50
_RESERVED = re.compile(
    rf"postgres|replicator|replication|public|none|template[01]|(pg|nomadpy)_.*|.*{SECOND_LOGIN}"
)


class Attachment(NamedTuple):
    """account, options: the URL's SQL database and query string. By default, an existing URL keeps its own."""

    item: str = ""
    is_replica: bool = False
    overwrite: bool = False
    account: str = ""
    options: str | None = None


def attach(client: Client, name: str, jobs: list[str], wanted: Attachment) -> None:
    """Let jobs connect, and store the URL in their variables."""
    if not re.fullmatch(r"(\w+=[\w.%/:+,-]*(&|$)){0,20}", wanted.options or "", re.ASCII):
        raise UsageError("-url-options must look like connect_timeout=5&sslmode=require")
    paths, database = _variables(jobs), control.require(client, name)
    item = wanted.item or (urls.REPLICA_ITEM if wanted.is_replica else urls.ITEM)
    stored = {job: view(Variable, find(client, path) or {}) for job, path in paths.items()}
    for job, variable in stored.items():
        if not wanted.overwrite and _conflicts(variable.items or {}, item, database, wanted):
            raise CliError(f'Job "{job}" has another {item}. Add -replace, or choose an -item.')
    texts = (text for variable in stored.values() for text in (variable.items or {}).values())
    if not (wanted.account or any(map(urls.parse, texts))):
        _check_unshared(client, database, jobs)
    if wanted.account:
        provide_account(client, database, wanted.account)
    plans = {job: plan_items(v.items or {}, item, database, wanted) for job, v in stored.items()}
    allowed = {*database.allow_from.split(), *(f"{database.namespace}/{job}" for job in paths)}
    database.allow_from = " ".join(sorted(allowed))
    control.deploy(client, database)
    for job, (changed, stranded) in plans.items():
        if (items := stored[job].items or {}) | changed != items:
            put_variable(client, paths[job], items | changed, stored[job].modify_index)
        names = one_line(in_sentence(changed))
        client.report(f'Job "{job}" can connect, and has {names} in the variable nomad/jobs/{job}.')
        for key in stranded:
            client.warn(one_line(f'Warning: {key} of job "{job}" still leads to another database.'))


def _check_unshared(client: Client, database: Database, jobs: list[str]) -> None:
    """Two applications in one SQL database would migrate each other's tables."""
    stacks = {}
    for job in (*database.attached_jobs, *jobs):
        document = find(client, f"/v1/job/{job}") or {}
        stacks[job] = owning_stack(view(Job, document)) or ""
    users = []
    for job in database.attached_jobs:
        items = view(Variable, find(client, f"/v1/var/nomad/jobs/{job}") or {}).items or {}
        if any(url.account == APP for _, url in urls.of_database(items, database)):
            users.append(job)
    if stranger := first_stranger(jobs, users, stacks):
        raise CliError(
            f'Job "{users[0]}" already uses the SQL database "{APP}" of "{database.name}". To give "{stranger}" '
            f"its own, add -database NAME. To share the same tables, add -database {APP}."
        )


def first_stranger(jobs: list[str], users: list[str], stacks: Mapping[str, str]) -> str:
    """Return a job that is not known to belong to the same application as one of `users`, or "". Pure.

    stacks: each job's stack, or "" if it has none or is not deployed. A stack's jobs are named STACK-SERVICE.
    """

    def is_related(job: str, user: str) -> bool:
        if stacks[job] and stacks[user]:
            return stacks[job] == stacks[user]
        stack = stacks[job] or stacks[user] or job.rpartition("-")[0]
        return bool(stack) and all(name.startswith(f"{stack}-") for name in (job, user))

    strangers = (job for job in jobs if not any(is_related(job, user) for user in users))
    return next(strangers, "") if users else ""


def plan_items(
    items: urls.Items, item: str, database: Database, wanted: Attachment
) -> tuple[urls.Items, list[str]]:
    """Return the items to store, and those that stay with a former database."""
    old = urls.parse(items.get(item, ""))
    model = old or (urls.parse(items.get(urls.ITEM, "")) if item == urls.REPLICA_ITEM else None)
    account = wanted.account or (model.account if model and model.is_managed else APP)
    if account not in database.accounts_by_name:
        raise CliError(
            f'The job uses the SQL database "{account}", for which "{database.name}" has no login yet. Choose one with -database.'
        )
    options = wanted.options
    if options is None:
        options = model.options if model else urls.DEFAULT_OPTIONS
    url = database.url(replica=wanted.is_replica, account=account, options=options)
    if old:
        url = old._replace(is_replica=wanted.is_replica, options=options).moved_to(
            database, account
        )
    if not wanted.overwrite:
        return {item: url}, []
    moved, stranded = urls.move_others(items, item, database, account)
    return {item: url} | moved, stranded


def _conflicts(items: urls.Items, item: str, database: Database, wanted: Attachment) -> bool:
    if (url := dict(urls.of_database(items, database)).get(item)) is None:
        return item in items
    account = database.accounts_by_name[url.account]
    logins = filter(None, (account.login, account.previous))
    if not any(f":{login.password}@" in items[item] for login in logins):
        return True  # The user may have changed the password in PostgreSQL.
    return url.is_replica != wanted.is_replica or wanted.account not in ("", url.account)


def detach(client: Client, name: str, jobs: list[str]) -> None:
    """Block jobs, and remove the URLs from their variables."""
    paths, database = _variables(jobs), control.require(client, name)
    allowed = set(database.allow_from.split())
    database.allow_from = " ".join(sorted(allowed - {f"{database.namespace}/{j}" for j in paths}))
    control.deploy(client, database)
    for job in paths:
        remove_urls(client, database, job)
        was_attached = f"{database.namespace}/{job}" in allowed
        client.report(
            f'Detached job "{job}".' if was_attached else f'Job "{job}" was not attached.'
        )


def remove_urls(client: Client, database: Database, job_id: str) -> None:
    """Remove the items that `attach` stored in a job's variable."""
    path = f"/v1/var/nomad/jobs/{job_id}"
    variable = view(Variable, find(client, path) or {})
    if ours := dict(urls.of_database(items := variable.items or {}, database)):
        kept = {key: value for key, value in items.items() if key not in ours}
        put_variable(client, path, kept, variable.modify_index)


def provide_account(client: Client, database: Database, name: str) -> None:
    """Create a SQL database and its owner, unless they exist."""
    if name == APP:
        return
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,49}", name) or _RESERVED.fullmatch(name):
        raise UsageError(
            f"-database {name!r} is invalid or reserved. Use up to 50 lowercase letters, digits and underscores"
        )
    known = database.accounts_by_name
    if name not in known and len(known) >= MAX_ACCOUNTS:
        raise CliError(f'"{database.name}" has {MAX_ACCOUNTS} SQL databases. Create another one.')
    _activate(client, database, name, known.get(name) or Account(Login(name)))


def rotate(client: Client, database: Database, name: str, *, wait_s: float, force: bool) -> None:
    """Move the attached jobs to a new login, and revoke the old one once it is unused. force: even if it is in use."""
    if (account := database.accounts_by_name.get(name)) is None:
        choices = ", ".join(database.accounts_by_name)
        raise CliError(f"There is no login for the SQL database {name!r}. Choose from: {choices}")
    if account.previous:
        client.report("Continuing the rotation that was started earlier.")
    else:
        user = name + SECOND_LOGIN if account.login.user == name else name
        account = Account(Login(user), previous=account.login)
    _activate(client, database, name, account)
    assert account.previous is not None
    variables, reported = _update_urls(client, database, name), ""
    for _ in () if force else poll(wait_s):
        if not (obstacle := _obstacle(client, database, account.previous.user, variables)):
            break
        if obstacle != reported:
            client.report(f"Waiting, because {(reported := obstacle)}")
    else:
        if not force:
            raise CliError(
                f"Both passwords work for now, because {reported}. Restart what uses the old one, "
                "and run this command again. To revoke it anyway, add -force."
            )
    leader = control.capable_primary(client, database.name)
    sessions.call(client, leader, "set-password", user=account.previous.user, password="")
    database.set_account(name, replace(account, previous=None))
    record.save(client, database)
    client.report(f'Rotated the password of "{name}". The old one no longer works.')


def _activate(client: Client, database: Database, name: str, account: Account) -> None:
    """A login is recorded only once it works, because other commands hand it out."""
    leader, login = control.capable_primary(client, database.name), account.login
    try:
        sessions.call(
            client, leader, "provide-account", name=name, user=login.user, password=login.password
        )
    except sessions.CommandError as error:
        raise CliError(f'Cannot set up the login "{login.user}": {error}') from error
    database.set_account(name, account)
    record.save(client, database)


def _update_urls(client: Client, database: Database, name: str) -> dict[str, Variable]:
    """Return the variables that have the account's URL, by job."""
    variables = {}
    for job in database.attached_jobs:
        path = f"/v1/var/nomad/jobs/{job}"
        variable = view(Variable, find(client, path) or {})
        ours = urls.of_database(items := variable.items or {}, database)
        if new := {key: url.moved_to(database, name) for key, url in ours if url.account == name}:
            if items | new != items:
                put_variable(client, path, items | new, variable.modify_index)
                client.report(f'Job "{job}" has the new password.')
            variables[job] = view(Variable, find(client, path))
    return variables


def _obstacle(client: Client, database: Database, user: str, variables: dict[str, Variable]) -> str:
    """A task that has no connection now may still open one with the password that it started with."""
    for job, variable in variables.items():
        for alloc in views(AllocationListStub, job_instances(client, job)):
            starts = [to_ns(state.started_at) for state in (alloc.task_states or {}).values()]
            is_old = alloc.create_index < variable.modify_index
            is_live = alloc.client_status in ("pending", "running", "unknown")
            if is_live and is_old and max(starts, default=0) < variable.modify_time:
                return f'job "{job}" has not restarted with the new password (allocation {alloc.id[:8]})'
    for member in members.read(client, database.name):
        is_up = member.state in ("running", "streaming")
        if is_up and sessions.call(client, member, "sessions", user=user):
            return f'the old login, "{user}", has open connections'
    return ""


def _variables(jobs: list[str]) -> dict[str, str]:
    for job in jobs:
        if not record.JOB_ID.fullmatch(job):
            raise UsageError(f"Job {job!r} cannot have a variable. Use letters, digits, - and _")
    return {job: f"/v1/var/nomad/jobs/{job}" for job in jobs}
