"""The Docker Swarm-style `stack` commands, which manage the jobs from one import as a unit."""

import contextlib
import io
import os
import sys
from collections.abc import Callable

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.routes import job_filters
from nomadpy.api_client.views import views
from nomadpy.cli.commands.importing import (
    APPLYING,
    CLUSTER_NETWORK,
    PULL,
    apply,
    converted,
    deploy_lock,
    named_stack,
)
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, Options, many, text
from nomadpy.cli.core.output import age, say, section, short, table
from nomadpy.cli.core.terminal import is_terminal
from nomadpy.cli.progress.display import is_live
from nomadpy.cli.progress.stacks import services_table, showing_deployment
from nomadpy.local.application import COMPOSE_FILES
from nomadpy.models.jobs.job import JobListStub
from nomadpy.models.jobs.stack_meta import JOB_FILE_KEY
from nomadpy.stacks.apply import remove
from nomadpy.stacks.deployed import StackState, read_stack
from nomadpy.stacks.jobs import listed_jobs, stack_name
from nomadpy.stacks.operations.removal import close_record
from nomadpy.stacks.operations.status import (
    instance_status,
    read_history,
    release_label,
    require_jobs,
    stack_health,
)
from nomadpy.stacks.requests import Row


@command(
    "stack deploy [options] [<stack>]",
    "Deploy or update the services in a Compose file as jobs, along with their secrets and volumes.\n\n"
    "The file defaults to compose.yaml or docker-compose.yml, and the stack name defaults to the Compose "
    "project name. You can pass a file path in place of the stack name.",
    flags=(
        many(
            "c",
            "A Compose file, or - for stdin. Can be repeated. Later files override earlier ones.",
            "path",
        ),
        many("compose-file", "An alias for -c.", "path"),
        CLUSTER_NETWORK,
        *APPLYING,
        PULL,
        Flag(
            "with-registry-auth",
            "Pull private images with your `docker login` and upload them, unless the namespace has a "
            "login of its own. The cluster never gets your login.",
        ),
        text(
            "resolve-image",
            "When to look up a tag's digest: always, changed (the default) or never.",
            "when",
        ),
        Flag("quiet", "Print only warnings and errors, unless the deployment fails."),
        Flag("q", "An alias for -quiet."),
        Flag("d", "An alias for -detach."),
        text("orchestrator", "Accepted for Docker's scripts. The only value is swarm.", "name"),
    ),
    operands=(0, 1),
    examples=("nomadpy stack deploy -c compose.yaml shop",),
)
def deploy(call: Call) -> int:
    """Deploy or update a Compose stack."""
    options, name = call.options, call.operand()
    _check_docker_flags(options)
    if options.on("d"):
        options.given["detach"] = True
    # As in Docker, one flag can list several files.
    paths = [
        path
        for value in (*options.many("c"), *options.many("compose-file"))
        for path in ([value] if os.path.exists(value) else value.split(","))
    ]
    if name.lower().endswith((".yaml", ".yml", ".json")):
        name, paths = "", [*paths, name]
    paths = paths or [path for path in COMPOSE_FILES if os.path.exists(path)][:1]
    if not paths:
        raise UsageError("No compose.yaml in the current directory. Specify a file with -c.")

    def run() -> int:
        with deploy_lock(call) as lock:
            stack = converted(call, "compose", paths, name, live=True, lock=lock)
            with showing_deployment(call) if is_live(options) else contextlib.nullcontext():
                return apply(call, stack, lock)

    return _quietly(run) if options.on("quiet") or options.on("q") else run()


def _check_docker_flags(options: Options) -> None:
    when = options.text("resolve-image", "changed")
    if when not in ("always", "changed", "never"):
        raise UsageError(
            f'invalid value "{when}" for flag -resolve-image: use always, changed or never'
        )
    if when == "never" and options.on("pull"):
        raise UsageError("-pull cannot be used with -resolve-image=never")
    if (orchestrator := options.text("orchestrator", "swarm")) != "swarm":
        raise UsageError(f'invalid value "{orchestrator}" for flag -orchestrator: use swarm')


def _quietly(run: Callable[[], int]) -> int:
    """Hold back the progress, and print it only if it is needed to explain a failure."""
    progress, status = io.StringIO(), 1
    try:
        with contextlib.redirect_stdout(progress):
            status = run()
    finally:
        if status and progress.getvalue():
            say(progress.getvalue().rstrip("\n"))
    return status


@command("stack ls [options]", "List stacks with their jobs and health.", flags=(JSON,))
def list_(call: Call) -> int:
    """List stacks."""
    stacks: dict[tuple[str, str], list[JobListStub]] = {}
    for job in views(JobListStub, listed_jobs(call.client, selection=job_filters.STACK_MEMBERS)):
        if stack_name(job) and not job.parent_id:
            stacks.setdefault((stack_name(job), job.namespace), []).append(job)
    rows = [
        (*key, [job.id for job in jobs], stack_health(jobs)) for key, jobs in sorted(stacks.items())
    ]
    columns = ("Name", "Namespace", "Jobs", "Health")
    if not call.formatted([dict(zip(columns, row, strict=True)) for row in rows]):
        cells = [
            (name, namespace, ", ".join(jobs), health) for name, namespace, jobs, health in rows
        ]
        say(table("|".join(columns), cells) if rows else "No stacks")
    return 0


@command(
    "stack ps [options] [<stack>]",
    "List a stack's instances, and each service's release and health.",
    flags=(JSON, VERBOSE),
    operands=(0, 1),
)
def ps(call: Call) -> int:
    """List a stack's allocations, including a row for each job that has none."""
    all_allocs: list[Row] = []
    rows: list[tuple[object, ...]] = []
    jobs = require_jobs(call.client, named_stack(call))
    if is_terminal(sys.stdout) and not (
        call.wants_data or call.options.on("verbose") or call.client.settings.namespace == "*"
    ):
        return _show_instances(call, jobs)
    for job in jobs:
        path = f"/v1/job/{escaped(job.id)}/allocations"
        allocs = (
            call.client.get(path, {"namespace": job.namespace}, doing="listing allocations") or []
        )
        all_allocs += allocs
        for alloc in sorted(allocs, key=lambda alloc: (alloc["Name"], -alloc["CreateIndex"])):
            cells = [alloc[key] for key in ("Name", "NodeName", "JobVersion", "DesiredStatus")]
            cells.append(instance_status(alloc))
            rows.append((short(alloc["ID"], call.id_length), *cells, age(alloc["CreateTime"])))
        if not allocs:
            status = "periodic" if job.periodic else "not placed"
            if job.parameterized_job:
                status = "on request"
            rows.append(("-", job.id, "-", "-", "-", status, age(job.submit_time)))
    if not call.formatted(all_allocs):
        say(table("ID|Name|Node|Version|Desired|Status|Created", rows))
        for state in _states(call, jobs):
            section(
                "Services", services_table(call.client, state, read_history(call.client, state))
            )
    return 0


def _show_instances(call: Call, jobs: list[JobListStub]) -> int:
    [state], rows = _states(call, jobs), []
    history = read_history(call.client, state)
    for job in jobs:
        allocs = call.client.get(f"/v1/job/{escaped(job.id)}/allocations") or []
        for alloc in sorted(allocs, key=lambda alloc: (alloc["Name"], -alloc["CreateIndex"])):
            name = (
                alloc["Name"]
                if JOB_FILE_KEY in (job.meta or {})
                else alloc["Name"].rpartition(".")[2]
            )
            release = "-" if job.parent_id else release_label(history, job.id, alloc["JobVersion"])
            rows.append(
                (
                    short(alloc["ID"]),
                    name,
                    alloc["NodeName"],
                    release,
                    instance_status(alloc),
                    age(alloc["CreateTime"]),
                )
            )
    say(table("ID|Instance|Node|Release|Status|Created", rows))
    section("Services", services_table(call.client, state, history))
    return 0


@command(
    "stack rm [options] <stack>...",
    "Stop and purge the jobs in one or more stacks, and delete the secrets imported from their files. "
    "Volumes are kept.",
    operands=(1, None),
)
def rm(call: Call) -> int:
    """Remove stacks, looking them all up before removing any."""
    jobs = [job for name in dict.fromkeys(call.operands) for job in require_jobs(call.client, name)]
    states = _states(call, jobs)
    remove(call.client, jobs, say)
    for state in states:
        if kept := close_record(call.client, state):
            say(f"Volumes are kept: {', '.join(kept)}")
    return 0


def _states(call: Call, jobs: list[JobListStub]) -> list[StackState]:
    stacks = sorted({(job.namespace, stack_name(job)) for job in jobs})
    return [read_stack(call.client, namespace, name) for namespace, name in stacks]
