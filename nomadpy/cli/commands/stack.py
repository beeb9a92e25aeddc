"""The Docker Swarm-style `stack` commands, which manage the jobs from one import as a unit."""

from __future__ import annotations

import os

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.importing import APPLYING, apply, converted
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import UsageError, many
from nomadpy.cli.core.output import age, say, short, table
from nomadpy.cli.files.application import COMPOSE_FILES
from nomadpy.importers.model import slug
from nomadpy.stacks.apply import Row, listed_jobs, remove, stack_name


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
        *APPLYING,
    ),
    operands=(0, 1),
    examples=("nomadpy stack deploy -c compose.yaml shop",),
)
def deploy(call: Call) -> int:
    """Deploy or update a Compose stack."""
    name, paths = call.operand(), [*call.options.many("c"), *call.options.many("compose-file")]
    if name.lower().endswith((".yaml", ".yml", ".json")):
        name, paths = "", [*paths, name]
    paths = paths or [one for one in COMPOSE_FILES if os.path.exists(one)][:1]
    if not paths:
        raise UsageError("No compose.yaml in the current directory. Specify a file with -c.")
    return apply(call, converted(call, "compose", paths, name))


@command("stack ls [options]", "List stacks and their jobs.", flags=(JSON,))
def list_(call: Call) -> int:
    """List stacks."""
    stacks: dict[tuple[str, str], list[str]] = {}
    for job in listed_jobs(call.client):
        if stack_name(job) and not job.get("ParentID"):
            stacks.setdefault((stack_name(job), job["Namespace"]), []).append(job["ID"])
    rows = [(*key, jobs) for key, jobs in sorted(stacks.items())]
    if not call.formatted(
        [dict(zip(("Name", "Namespace", "Jobs"), row, strict=True)) for row in rows]
    ):
        shown = [(name, namespace, ", ".join(jobs)) for name, namespace, jobs in rows]
        say(table("Name|Namespace|Jobs", shown) if rows else "No stacks")
    return 0


@command(
    "stack ps [options] <stack>",
    "List a stack's allocations.",
    flags=(JSON, VERBOSE),
    operands=(1, 1),
)
def ps(call: Call) -> int:
    """List a stack's allocations, including a row for each job that has none."""
    found: list[Row] = []
    rows: list[tuple[object, ...]] = []
    for job in _jobs_of(call, call.operand()):
        path = f"/v1/job/{escaped(job['ID'])}/allocations"
        allocs = (
            call.client.get(path, {"namespace": job["Namespace"]}, doing="listing allocations")
            or []
        )
        found += allocs
        for one in sorted(allocs, key=lambda one: (one["Name"], -one["CreateIndex"])):
            cells = [
                one[key]
                for key in ("Name", "NodeName", "JobVersion", "DesiredStatus", "ClientStatus")
            ]
            rows.append((short(one["ID"], call.id_length), *cells, age(one["CreateTime"])))
        if not allocs:
            status = "periodic" if job["Periodic"] else "not placed"
            rows.append(("-", job["ID"], "-", "-", "-", status, age(job["SubmitTime"])))
    if not call.formatted(found):
        say(table("ID|Name|Node|Version|Desired|Status|Created", rows))
    return 0


@command(
    "stack rm [options] <stack>...",
    "Stop and purge the jobs in one or more stacks, and delete the secrets imported from their files. "
    "Volumes are kept.",
    operands=(1, None),
)
def rm(call: Call) -> int:
    """Remove stacks, looking them all up before removing any."""
    remove(
        call.client,
        [job for name in dict.fromkeys(call.operands) for job in _jobs_of(call, name)],
        say,
    )
    return 0


def _jobs_of(call: Call, name: str) -> list[Row]:
    found = [job for job in listed_jobs(call.client) if stack_name(job) == slug(name)]
    if not found:
        raise CliError(
            f'Stack "{name}" not found in this namespace. To list all stacks, run: '
            "nomadpy stack ls -namespace='*'"
        )
    return found
