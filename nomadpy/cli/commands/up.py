"""The `up` and `down` commands, which deploy and remove the application in the current directory."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from functools import partial
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import APPLYING, import_inputs, show_report, warn_about
from nomadpy.cli.commands.job.diff import diff_lines
from nomadpy.cli.core.command import VERBOSE, Call, command
from nomadpy.cli.core.flags import UsageError, many, text
from nomadpy.cli.core.hints import proposed
from nomadpy.cli.core.output import each_line, say, table, warn
from nomadpy.cli.files import job_file
from nomadpy.cli.files.application import application_files, is_compose
from nomadpy.cli.files.hcl_job import VARIABLES, variables
from nomadpy.cli.local_images import LocalImages
from nomadpy.cli.progress.stack_rollout import follow_stack, stop_jobs
from nomadpy.importers.compose.project import Project
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.model import slug
from nomadpy.importers.registry import convert
from nomadpy.importers.report import Finding
from nomadpy.importers.target import Cluster, ImageSource
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.addresses import addresses_of
from nomadpy.stacks.apply import Row, apply_stack, listed_jobs, remove, stack_name
from nomadpy.stacks.cluster import check_nodes, describe
from nomadpy.stacks.job_files import stack_job

_Provide = Callable[[ImageSource], str]
_HIDDEN = ("env[", "args", "command", "entrypoint", "labels", "embeddedtmpl")
_WHICH = (
    many(
        "f",
        "A Compose file or job file. Can be repeated. Defaults to compose.yaml or docker-compose.yml "
        "with its override file, or else every *.nomad.hcl and *.nomad file.",
        "path",
    ),
    text("name", "The stack name. Defaults to the Compose project or the directory name.", "stack"),
    *VARIABLES,
)


@command(
    "up [options]",
    "Build the images of the application in the current directory with the local Docker, upload them to the "
    "cluster, deploy the application as a stack, and print its URLs. No registry is needed.\n\n"
    "Compose files behave as they do in Docker Compose. In a job file, set a docker task's image to a "
    'directory, such as "." or "./web", to build it.',
    flags=(*_WHICH, *APPLYING, VERBOSE),
    examples=("nomadpy up", "nomadpy up -f compose.yaml -f compose.prod.yaml"),
)
def up(call: Call) -> int:
    """Build and deploy the application in the current directory."""
    paths = application_files(call.options.many("f"))
    if is_compose(paths):
        namespace = import_inputs(call, paths, "").namespace or "default"
        read = partial(_compose_stack, call, paths, describe(call.client, namespace, warn))
    else:
        read = partial(_job_stack, call, paths)
    sources: list[ImageSource] = []

    def collect(source: ImageSource) -> str:
        sources.append(source)
        return source.tag

    # Find every problem in the files before spending minutes on a build.
    draft, report = read(collect)
    show_report(call, report)
    check_nodes(call.client, draft, lambda _: None)
    namespaces = sorted({job.namespace for job in draft.jobs})
    if len(namespaces) > 1:
        raise CliError(
            f"The jobs are in several namespaces ({', '.join(namespaces)}). Deploy each one with -f."
        )
    _check_types(call, draft)
    images = LocalImages(call, namespaces[0])
    images.build_all(sources)
    stack, _ = read(images.provide)
    preview = partial(_prepare, call, stack)
    applied = apply_stack(
        call.client, stack, prune=call.options.on("prune"), report=say, preview=preview
    )
    warn_about(applied)
    status = 0 if call.options.on("detach") else follow_stack(call, applied.registered)
    hint = proposed(call.client.settings, "stack ps", [stack.name], namespace=namespaces[0])
    if status:
        warn(
            f'\nStack "{stack.name}" did not deploy; services that were rolled back keep running. To list its allocations, run: {hint}'
        )
        return status
    say(f'\nStack "{stack.name}" is {"submitted" if call.options.on("detach") else "up"}.')
    if addresses := addresses_of(call.client, stack):
        say(table("Job|URL", addresses))
    say(f"To list its allocations, run: {hint}")
    return 0


@command(
    "down [options]",
    "Remove the application in the current directory from the cluster. Its volumes are kept.",
    flags=_WHICH,
    examples=("nomadpy down",),
)
def down(call: Call) -> int:
    """Remove the application in the current directory."""
    name, namespaces = call.options.text("name"), {""}
    if not name or call.options.many("f"):
        paths = application_files(call.options.many("f"))
        if is_compose(paths):
            try:
                name = Project(import_inputs(call, paths, name)).inputs.name
            except NomadError as error:
                raise CliError(f"{error.message}\nTo skip the files, use -name STACK.") from error
        else:
            stack, _ = _job_stack(call, paths, lambda source: source.tag)
            name, namespaces = stack.name, {job.namespace for job in stack.jobs}
    name = slug(name)
    listed = (job for one in sorted(namespaces) for job in listed_jobs(call.client, one))
    jobs = [job for job in listed if stack_name(job) == name]
    if not jobs:
        say(f'Stack "{name}" is not running in this namespace.')
        return 0
    # A new instance must not start on a volume that an old one still writes to.
    stop_jobs(call, jobs)
    remove(call.client, jobs, say)
    hint = proposed(call.client.settings, "volume status", [], namespace=jobs[0]["Namespace"])
    say(f'Stack "{name}" is down. Volumes are kept; to list them, run: {hint}')
    return 0


def _compose_stack(
    call: Call, paths: list[str], cluster: Cluster, provide: _Provide
) -> tuple[Stack, list[Finding]]:
    if call.options.many("var") or call.options.many("var-file"):
        raise UsageError("-var and -var-file are for job files. Compose files use the environment.")
    inputs = import_inputs(call, paths, call.options.text("name"))
    inputs.compose_semantics, inputs.cluster, inputs.provide_image = True, cluster, provide
    try:
        return convert("compose", inputs)
    except CliError:
        raise
    except NomadError as error:
        raise CliError(f"Error: {error.message}") from error


def _job_stack(call: Call, paths: list[str], provide: _Provide) -> tuple[Stack, list[Finding]]:
    folder = os.path.dirname(os.path.abspath(paths[0]))
    stack = Stack(slug(call.options.text("name") or os.path.basename(folder)), [], [], [])
    for path in paths:
        file = job_file.read(path, variables(call.options))
        job = stack_job(
            file.job,
            file.submission,
            stack=stack.name,
            namespace=call.client.settings.namespace,
            folder=os.path.dirname(path),
            provide=provide,
        )
        if any((one.namespace, one.id) == (job.namespace, job.id) for one in stack.jobs):
            raise CliError(
                f'Two files define the job "{job.id}". Choose one with -f {shlex.quote(path)}.'
            )
        stack.jobs.append(job)
    return stack, []


def _check_types(call: Call, stack: Stack) -> None:
    """In a Compose file, a small edit such as adding `restart` can change a job's type."""
    present = {job["ID"]: job for job in listed_jobs(call.client, stack.jobs[0].namespace)}
    for job in stack.jobs:
        old, new = present.get(job.id), job.job.get("Type") or "service"
        if old and stack_name(old) == stack.name and old["Type"] != new:
            hint = proposed(
                call.client.settings, "job stop", ["-purge", job.id], namespace=job.namespace
            )
            raise CliError(
                f'No changes were made: job "{job.id}" would change from {old["Type"]} to {new}, '
                f"which a rolling update cannot do. Remove it first (its volumes are kept): {hint}"
            )


def _masked(part: Any) -> Any:
    """Return a diff without the values that often come from a file of secrets, such as `.env`."""
    if isinstance(part, list):
        return [_masked(one) for one in part]
    if not isinstance(part, dict):
        return part
    if str(part.get("Name")).lower().startswith(_HIDDEN):
        return part | {key: "(hidden)" for key in ("Old", "New") if part.get(key)}
    return {key: _masked(value) for key, value in part.items()}


def _prepare(call: Call, stack: Stack, plans: list[tuple[JobText, Row]]) -> None:
    """Print the plan. Then stop the unchanged jobs that have exited, so that registering them runs them again."""
    exited = {
        job["ID"]
        for job in listed_jobs(call.client, stack.jobs[0].namespace)
        if job["Status"] == "dead" and not job["Stop"]
    }
    say(f'Plan for stack "{stack.name}":')
    again = []
    for job, plan in plans:
        diff = plan.get("Diff") or {"Type": "Added"}
        action = {"Added": "create", "None": "unchanged"}.get(diff["Type"], "update")
        if action == "unchanged" and job.id in exited:
            action = "run again"
            again.append(job)
        lines = [f"{job.id}: {action}"]
        if action == "update":
            lines += (
                f"  {one}" for one in diff_lines(_masked(diff), whole=call.options.on("verbose"))
            )
        say(each_line(f"  {line}" for line in lines if line.strip()))
    for job in again:
        where = {"namespace": job.namespace}
        call.client.delete(f"/v1/job/{escaped(job.id)}", where, doing=f'resetting job "{job.id}"')
