"""`job start` and `job tag ...`: run a stopped job again, and name versions of a job."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.client import Client, escaped
from nomadpy.cli.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.errors import ApiError, CliError, UsageError
from nomadpy.cli.flags import Flag, number, text
from nomadpy.cli.lookup import find_job, in_namespace
from nomadpy.cli.output import say
from nomadpy.cli.progress.follow import Follower

Row = dict[str, Any]


@command(
    "job start [options] <job>...",
    "Run stopped jobs again, as they were when they were stopped.",
    flags=(DETACH, Flag("policy-override", "Override soft policies."), VERBOSE),
    operands=(1, None),
    examples=("nomadpy job start web",),
)
def start(call: Call) -> int:
    """Register and follow."""
    return max(_start_one(call, name) for name in call.operands)


def _start_one(call: Call, name: str) -> int:
    stub = find_job(call.client, name)
    place = in_namespace(stub)
    path = f"/v1/job/{escaped(stub['ID'])}"
    job = call.client.get(path, place, doing="querying job")
    if not job["Stop"]:
        raise CliError(f'Job "{job["ID"]}" is not stopped')
    body: Row = {
        "Job": {**job, "Stop": False},
        "Submission": _submission(call.client, path, place, job),
    }
    if call.options.on("policy-override"):
        body["PolicyOverride"] = True
    answer = call.client.put("/v1/jobs", body, place, doing="starting job")
    if not answer.get("EvalID"):
        say(f'Job "{job["ID"]}" started')
        return 0
    if call.options.on("detach"):
        say(answer["EvalID"])
        return 0
    return Follower.of(call).evaluation(answer["EvalID"])


def _submission(client: Client, path: str, place: Row, job: Row) -> Row | None:
    """The file that the job was run from; None when it is not kept."""
    # To stop a job makes a version of its own, without a file.
    for version in (job["Version"], max(job["Version"] - 1, 0)):
        try:
            found: Row = client.get(
                f"{path}/submission", {**place, "version": version}, doing="querying the job file"
            )
        except ApiError as error:
            if error.code != 404:
                raise
        else:
            return found
    return None


@command(
    "job tag apply [options] <job>",
    "Give a version of a job a name. It is kept as long as it has one, and `job revert` takes it.",
    flags=(
        text("name", "The name.", "name"),
        text("description", "What is special about this version.", "text"),
        number("version", "This version instead of the newest.", "version"),
    ),
    operands=(1, 1),
    examples=("nomadpy job tag apply -name stable -version 3 web",),
)
def tag(call: Call) -> int:
    """Write the tag."""
    name = _tag_name(call)
    stub = find_job(call.client, call.operand())
    place, path = in_namespace(stub), f"/v1/job/{escaped(stub['ID'])}"
    version = call.options.number("version")
    if version is None:
        version = call.client.get(path, place, doing="querying job")["Version"]
    body = {"Version": version, "Description": call.options.text("description")}
    call.client.put(
        f"{path}/versions/{escaped(name)}/tag", body, place, doing="tagging job version"
    )
    say(f'Job version {version} tagged with name "{name}"')
    return 0


@command(
    "job tag unset [options] <job>",
    "Take the name off a version of a job.",
    flags=(text("name", "The name.", "name"),),
    operands=(1, 1),
)
def untag(call: Call) -> int:
    """Delete the tag."""
    name = _tag_name(call)
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}/versions/{escaped(name)}/tag"
    call.client.delete(path, in_namespace(stub), doing="removing tag")
    say(f'Tag "{name}" removed from job "{stub["ID"]}"')
    return 0


def _tag_name(call: Call) -> str:
    name = call.options.text("name")
    if not name:
        raise UsageError("A name is needed: -name NAME")
    return name
