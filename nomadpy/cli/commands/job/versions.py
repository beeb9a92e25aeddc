"""The `job start` and `job tag` commands, which start stopped jobs and tag job versions."""

from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import say
from nomadpy.cli.progress.follow import Follower

Row = dict[str, Any]


@command(
    "job start [options] <job>...",
    "Start one or more stopped jobs, using the definitions they had when they were stopped.",
    flags=(DETACH, Flag("policy-override", "Override soft-mandatory policies."), VERBOSE),
    operands=(1, None),
    examples=("nomadpy job start web",),
)
def start(call: Call) -> int:
    """Start a stopped job."""
    return max(_start_one(call, name) for name in call.operands)


def _start_one(call: Call, name: str) -> int:
    stub = find_job(call.client, name)
    scope = in_namespace(stub)
    path = f"/v1/job/{escaped(stub['ID'])}"
    job = call.client.get(path, scope, doing="querying job")
    if not job["Stop"]:
        raise CliError(f'Job "{job["ID"]}" is not stopped')
    body: Row = {
        "Job": {**job, "Stop": False},
        "Submission": _submission(call.client, path, scope, job),
    }
    if call.options.on("policy-override"):
        body["PolicyOverride"] = True
    response = call.client.put("/v1/jobs", body, scope, doing="starting job")
    if not response.get("EvalID"):
        say(f'Job "{job["ID"]}" started')
        return 0
    if call.options.on("detach"):
        say(response["EvalID"])
        return 0
    return Follower.of(call).evaluation(response["EvalID"])


def _submission(client: Client, path: str, scope: Row, job: Row) -> Row | None:
    """Return the file that the job was submitted from, or None if it is not stored."""
    # Stopping a job creates a new version that has no source file.
    for version in (job["Version"], max(job["Version"] - 1, 0)):
        try:
            submission: Row = client.get(
                f"{path}/submission", {**scope, "version": version}, doing="querying the job file"
            )
        except ApiError as error:
            if error.code != 404:
                raise
        else:
            return submission
    return None


@command(
    "job tag apply [options] <job>",
    "Tag a job version. Tagged versions are not garbage collected, and you can pass the tag to `nomadpy "
    "job revert`.",
    flags=(
        text("name", "The tag name.", "name"),
        text("description", "A description of the tagged version.", "text"),
        number("version", "The job version to use. Defaults to the latest.", "version"),
    ),
    operands=(1, 1),
    examples=("nomadpy job tag apply -name stable -version 3 web",),
)
def tag(call: Call) -> int:
    """Tag a job version."""
    name = _tag_name(call)
    stub = find_job(call.client, call.operand())
    scope, path = in_namespace(stub), f"/v1/job/{escaped(stub['ID'])}"
    version = call.options.number("version")
    if version is None:
        version = call.client.get(path, scope, doing="querying job")["Version"]
    body = {"Version": version, "Description": call.options.text("description")}
    call.client.put(
        f"{path}/versions/{escaped(name)}/tag", body, scope, doing="tagging job version"
    )
    say(f'Job version {version} tagged with name "{name}"')
    return 0


@command(
    "job tag unset [options] <job>",
    "Remove a tag from a job version.",
    flags=(text("name", "The tag name.", "name"),),
    operands=(1, 1),
)
def untag(call: Call) -> int:
    """Remove a tag from a job version."""
    name = _tag_name(call)
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}/versions/{escaped(name)}/tag"
    call.client.delete(path, in_namespace(stub), doing="removing tag")
    say(f'Tag "{name}" removed from job "{stub["ID"]}"')
    return 0


def _tag_name(call: Call) -> str:
    name = call.options.text("name")
    if not name:
        raise UsageError("Specify the tag name with -name")
    return name
