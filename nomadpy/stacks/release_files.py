"""Give each release's files and secrets a variable of their own, which its job version names.

The variable is never rewritten, so reverting the job also reverts the files. Its name is random, because a digest
would let anyone who can read the job test guesses at a password.
"""

import base64
import copy
import dataclasses
import json
import re
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from nomadpy.acl.workload import RELEASE_SUFFIX
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.routes.jobs import job_stubs
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JOB_FILE_KEY, JobText, Stack
from nomadpy.importers.jobs.tasks import Variables
from nomadpy.jobspec.children import is_parent
from nomadpy.models.access.variable import Variable
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.models.stacks.secret_references import UNKNOWN
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.releases.secrets import read_secret, secret_items
from nomadpy.stacks.requests import Row, job_versions, live_allocations, tasks_of

_TEMPLATE = re.compile(r"\{\{ with nomadVar `([^`]+)` \}\}\{\{ \(index \. `([^`]+)`\)")
_VALUE = re.compile(r"\$\{secret\.imported\.((env|entrypoint|command|healthcheck)_\w+)\}")
_UNUSED_NS = 3600 * 10**9
"""A newer variable may belong to a deployment that has not registered its job yet."""


class FileChange(NamedTuple):
    """A mounted file that differs between two versions of a job. It never holds the contents.

    kind: `file`, `secret`, or `value of` an environment variable or command. action: `changed`, `added` or `removed`, or `unknown` if the token cannot read it.
    """

    kind: str
    target: str
    action: str

    def __str__(self) -> str:
        return f"{self.kind} {self.target}: {'may differ' if self.action == 'unknown' else self.action}"


def with_release_variables(
    client: Client, stack: Stack, new_id: Callable[[], str], report: Callable[[str], None]
) -> Stack:
    """Point each job at an existing variable with exactly its files, or else at a new one. Raises CliError."""
    jobs = {job.id: job for job in stack.jobs}
    variables = []
    for variable in stack.variables:
        chosen = variable
        try:
            if variable.imported:
                chosen = _choose(client, variable, new_id)
        except ApiError as error:
            if error.code != 403:
                raise
            report(
                f'This token cannot read the variables below "{variable.imported_path}", so the files '
                f"and secrets of {variable.job} change in place and cannot be rolled back."
            )
        if chosen.suffix:
            jobs[variable.job] = _renamed(
                jobs[variable.job], variable.imported_path, chosen.imported_path
            )
        variables.append(chosen)
    return stack._replace(jobs=list(jobs.values()), variables=variables)


def imported_paths(job: Job | Row) -> list[str]:
    """Return the variables that hold a job's uploaded files, but not those that the user supplies."""
    job = view(Job, job)
    paths = [path for path, _ in _imported_files(job).values()]
    paths += filter(None, (values_path(job, group, task) for group, task in job_tasks(job)))
    return list(dict.fromkeys(paths))


def values_path(job: Job, group: TaskGroup, task: Task) -> str:
    """Return the release variable with a task's values from `.env`, or ""."""
    paths = (secret.path for secret in task.secrets or ())
    return next((path for path in paths if path.startswith(f"{_group_path(job, group)}/~")), "")


def with_revealed_values(client: Client, job: Row) -> Row:
    """Return a copy of a job with its values from `.env` in plain text, if the token can read them. Raises CliError."""
    job, items = copy.deepcopy(job), dict[str, str]()
    for group, task in tasks_of(job):
        path = values_path(view(Job, job), view(TaskGroup, group), view(Task, task))
        if path and (stored := read_items(client, path, job["Namespace"], optional=True)):
            items |= stored
            task["Secrets"] = [block for block in task["Secrets"] if block["Path"] != path] or None

    def value(match: re.Match[str]) -> str:
        if match[1] not in items:
            return match[0]
        return json.dumps(items[match[1]].replace("${", "$${"))[1:-1]

    return dict(json.loads(_VALUE.sub(value, json.dumps(job))))


def uploaded_files(client: Client, job: Job) -> dict[tuple[str, str], bytes]:
    """Return the small files and secrets that the token can read, by task and container path. Raises CliError."""
    documents = {
        path: read_items(client, path, job.namespace, optional=True) for path in imported_paths(job)
    }
    templates = msgspec.json.encode([task.templates for _, task in job_tasks(job)]).decode()
    files = {}
    for mount, (path, item) in _imported_files(job).items():
        if (text := documents[path].get(item)) is not None:
            is_binary = f"`{item}`).Value | base64Decode" in templates
            files[mount] = base64.b64decode(text) if is_binary else text.encode()
    return files


def compose_secrets(job: Job) -> set[tuple[str, str]]:
    """Return the task and container path of each uploaded file that Compose lists under `secrets`."""
    return {
        mount for mount, (_, item) in _imported_files(job).items() if not item.startswith("file_")
    }


def changed_files(
    client: Client, old: Job | Row, new: Job | Row, unsaved: dict[str, dict[str, str]] | None = None
) -> list[FileChange]:
    """Compare the uploaded files of two versions of a job. unsaved: the items of variables that `new` will get."""
    old, new = view(Job, old), view(Job, new)
    before, after = _imported_files(old), _imported_files(new)
    stored: dict[str, dict[str, str]] = {}
    unsaved = unsaved or {}
    if (
        before == after
        and imported_paths(old) == imported_paths(new)
        and not unsaved.keys() & imported_paths(new)
    ):
        return []
    candidates = {k: v for path in imported_paths(new) for k, v in unsaved.get(path, {}).items()}
    for path in dict.fromkeys([*imported_paths(old), *imported_paths(new)]):
        stored[path] = secret_items(client, path, old.namespace, candidates, optional=True)
    planned = stored | unsaved
    changes = []
    for mount in sorted(before | after):
        path, item = (before | after)[mount]
        if mount in before and mount in after:
            values = stored[before[mount][0]].get(before[mount][1]), planned[path].get(item)
            is_known = None not in values and values[1] != UNKNOWN
            if values[0] == values[1] and (is_known or before[mount] == after[mount]):
                continue
            action = "changed" if is_known else "unknown"
        else:
            action = "added" if mount in after else "removed"
        changes.append(
            FileChange("file" if item.startswith("file_") else "secret", mount[1], action)
        )
    old_values, new_values = _hidden_values(old, stored), _hidden_values(new, planned)
    for task, name in sorted(old_values.keys() & new_values.keys()):
        if UNKNOWN in new_values[task, name]:
            changes.append(FileChange("value of", name, "unknown"))
        elif old_values[task, name] != new_values[task, name]:
            changes.append(FileChange("value of", name, "changed"))
    return changes


def _hidden_values(
    job: Job, variables: dict[str, dict[str, str]]
) -> dict[tuple[str, str], list[str]]:
    """Return the hidden parts of each task's environment variables and commands, if the token can read them."""
    values: dict[tuple[str, str], list[str]] = {}
    for group, task in job_tasks(job):
        if not (items := variables.get(values_path(job, group, task))):
            continue
        checks = [
            check
            for service in group.services or ()
            for check in service.checks or ()
            if check.task_name == task.name
        ]
        commands = msgspec.json.encode([task.config, checks]).decode()
        for name, text in {**(task.env or {}), "": commands}.items():
            for item, kind in sorted(set(_VALUE.findall(text))):
                values.setdefault((task.name, name or kind), []).append(items.get(item, ""))
    return values


def edited_variables(client: Client, old: Job | Row, new: Job | Row) -> list[str]:
    """Return the release variables that someone has rewritten, and that `new` would stop using."""
    dropped = [path for path in imported_paths(old) if path not in imported_paths(new)]
    namespace = view(Job, old).namespace
    variables = (read_secret(client, path, namespace, optional=True) for path in dropped)
    return [var.path for var in variables if var and var.modify_index != var.create_index]


def release_variables(client: Client, job: Job | Row) -> list[Row]:
    """List the variables of all of a job's releases."""
    job = view(Job, job)
    owners = {_group_path(job, group) for group, _ in job_tasks(job)}
    prefix = f"nomad/jobs/{job.id}/"
    listed = readable(client, "/v1/vars", namespace=job.namespace, prefix=prefix) or ()
    suffixed = (row for row in listed if RELEASE_SUFFIX.search(row["Path"]))
    return [variable for variable in suffixed if RELEASE_SUFFIX.sub("", variable["Path"]) in owners]


def delete_unused_variables(client: Client, job: Job | Row, now_ns: int) -> None:
    """Delete the variables of releases that have left a job's history. Raises CliError."""
    job = view(Job, job)
    listed = views(Variable, release_variables(client, job))
    old = [variable for variable in listed if variable.modify_time < now_ns - _UNUSED_NS]
    versions = job_versions(client, job.namespace, job.id) if old else []
    if not versions:
        return
    allocs = views(AllocationListStub, live_allocations(client, job.namespace, job.id))
    if {alloc.job_version for alloc in allocs} - {kept.version for kept in views(Job, versions)}:
        return
    if is_parent(job) and _has_older_run(client, job, views(Job, versions)):
        return
    text = json.dumps(versions)
    for variable in old:
        if variable.path not in text:
            write_items(client, variable.path, {}, job.namespace)


def _has_older_run(client: Client, job: Job, versions: list[Job]) -> bool:
    """Whether an unfinished run predates these versions. It still needs the secrets of its own release."""
    oldest_index = min(version.job_modify_index for version in versions)
    return any(
        stub.status != "dead" and stub.create_index < oldest_index
        for stub in job_stubs(client, job.namespace, job_filters.children_of(job.id))
        if stub.parent_id == job.id and stub.type != "service"
    )


def _choose(client: Client, requested: Variables, new_id: Callable[[], str]) -> Variables:
    versions = job_versions(client, requested.namespace, requested.job)
    fresh = dataclasses.replace(requested, suffix=f"/~{new_id()}")
    # Reading the new path as well shows whether the token has access to it.
    paths = [*(path for job in versions for path in imported_paths(job)), fresh.imported_path]
    for path in dict.fromkeys(paths):
        if RELEASE_SUFFIX.sub("", path) == requested.imported_path:
            variable = read_secret(client, path, requested.namespace, requested.imported)
            if variable and variable.items == requested.imported:
                suffix = path.removeprefix(requested.imported_path)
                return dataclasses.replace(requested, suffix=suffix, imported={})
    return fresh


def _renamed(job: JobText, old: str, new: str) -> JobText:
    before, after = (f"{{{{ with nomadVar `{path}` }}}}" for path in (old, new))
    renamed = json.loads(json.dumps(job.job).replace(before, after))
    for _, task in tasks_of(renamed):
        for secret in task.get("Secrets") or ():
            if secret["Path"] == old:
                secret["Path"] = new
    text = re.sub(rf'(?m)^( +path += "){re.escape(old)}"$', rf'\g<1>{new}"', job.text)
    return job._replace(text=text.replace(before, after), job=renamed)


def _group_path(job: Job, group: TaskGroup) -> str:
    return Variables("", job.id, group.name).imported_path


def _imported_files(job: Job) -> dict[tuple[str, str], tuple[str, str]]:
    """Return the variable and item of each uploaded file, by task and container path."""
    files = {}
    for group, task in () if JOB_FILE_KEY in (job.meta or {}) else job_tasks(job):
        for template in task.templates or ():
            match = _TEMPLATE.match(template.embedded_tmpl or "")
            if match and RELEASE_SUFFIX.sub("", match[1]) == _group_path(job, group):
                target = _container_path(task, template.dest_path or "")
                files[task.name, target] = match[1], match[2]
    return files


def _container_path(task: Task, destination: str) -> str:
    for bind in (task.config or {}).get("volumes") or ():
        source, _, rest = str(bind).partition(":")
        if f"{destination}/".startswith(f"{source}/"):
            return rest.partition(":")[0].rstrip("/") + destination.removeprefix(source)
    return destination
