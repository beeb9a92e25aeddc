"""The `job dispatch` and `job periodic force` commands, which launch child jobs."""

from __future__ import annotations

import base64
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.job.health import wait_for
from nomadpy.cli.core.command import DETACH, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, many, number, text
from nomadpy.cli.core.hints import format_command
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.open_ui import UI, job_page, open_page
from nomadpy.cli.core.output import pairs, say
from nomadpy.cli.progress.follow import Follower
from nomadpy.local.text_input import read_bytes

MAX_PAYLOAD = 16 * 1024


@command(
    "job dispatch [options] <job> [<file>]",
    "Dispatch an instance of a parameterized job. "
    "To send a payload, pass a file, or - to read it from stdin.\n\n"
    "The exit code is 0 if the job was dispatched (and, with -wait, succeeded), 1 on error, and 2 if the "
    "job could not be placed.",
    flags=(
        many(
            "meta", "Metadata for the dispatched job, as key=value. Can be repeated.", "key=value"
        ),
        text(
            "idempotency-token",
            "A token that prevents duplicates. Dispatching again with the same token returns the original job.",
            "token",
        ),
        text(
            "id-prefix-template",
            "A prefix to insert before the timestamp in the dispatched job's ID.",
            "prefix",
        ),
        number("priority", "Override the job's priority (1 to 100) for this dispatch."),
        UI,
        Flag("wait", "Wait for the job to finish, and exit with code 1 if any allocation failed."),
        DETACH,
        VERBOSE,
    ),
    operands=(1, 2),
    examples=("nomadpy job dispatch -meta customer=acme report payload.json",),
)
def dispatch(call: Call) -> int:
    """Dispatch a parameterized job."""
    stub = find_job(call.client, call.operand())
    options = call.options
    body: dict[str, Any] = {
        "JobID": stub["ID"],
        "Payload": _payload(call.operand(1)) if len(call.operands) == 2 else None,
        "Meta": _meta(options.many("meta")),
        "IdPrefixTemplate": options.text("id-prefix-template"),
        "Priority": options.number("priority") or 0,
    }
    query = {**in_namespace(stub), "idempotency_token": options.text("idempotency-token") or None}
    path = f"/v1/job/{escaped(stub['ID'])}/dispatch"
    response = call.client.put(path, body, query, doing="dispatching job")
    job_id, eval_id = response["DispatchedJobID"], response["EvalID"]
    say(pairs([("Dispatched Job ID", job_id), ("Evaluation ID", eval_id[: call.id_length])]))
    if not eval_id:
        say("This idempotency token was already used. Showing the job from the original dispatch.")
    open_page(call, job_page({"ID": job_id, "Namespace": stub["Namespace"]}))
    if options.on("detach"):
        return 0
    if eval_id:
        say()
        status = Follower.of(call).evaluation(eval_id)
        if status:
            return status
    if not options.on("wait"):
        return 0
    if stub.get("Health"):
        return wait_for(call.client, job_id, stub["Namespace"], batch=True)
    return _wait(call, stub, job_id)


@command(
    "job periodic force [options] <job>",
    "Launch a periodic job immediately, regardless of its schedule.",
    flags=(DETACH, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy job periodic force backup",),
)
def force(call: Call) -> int:
    """Launch a periodic job now."""
    stub = find_job(call.client, call.operand())
    path = f"/v1/job/{escaped(stub['ID'])}/periodic/force"
    response = call.client.put(path, None, in_namespace(stub), doing="forcing periodic job")
    eval_id = response["EvalID"]
    if call.options.on("detach"):
        say(f"Force periodic successful\nEvaluation ID: {eval_id}")
        return 0
    return Follower.of(call).evaluation(eval_id)


def _payload(path: str) -> str:
    try:
        data = read_bytes(path)
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}") from cause
    if len(data) > MAX_PAYLOAD:
        raise CliError(
            f"{path} is {len(data)} bytes, which exceeds the payload limit of {MAX_PAYLOAD} bytes"
        )
    return base64.b64encode(data).decode()


def _meta(arguments: list[str]) -> dict[str, str]:
    meta: dict[str, str] = {}
    for argument in arguments:
        key, sign, value = argument.partition("=")
        if not sign or not key:
            raise UsageError(f'-meta must be key=value, not "{argument}"')
        meta[key] = value
    return meta


def _wait(call: Call, parent: dict[str, Any], job_id: str) -> int:
    """Wait for a dispatched job on servers that do not report health. Raises CliError if the user interrupts."""
    try:
        return _poll_until_finished(call, parent, job_id)
    except KeyboardInterrupt as cause:
        hint = format_command(
            call.client.settings, "job status", [job_id], namespace=parent["Namespace"]
        )
        raise CliError(
            f"Stopped waiting. The job is still running. To check on it, run: {hint}", status=130
        ) from cause


def _poll_until_finished(call: Call, parent: dict[str, Any], job_id: str) -> int:
    path, index = f"/v1/job/{escaped(job_id)}", 0
    while True:
        query = {**in_namespace(parent), "index": index, "wait": "60s"}
        job = call.client.get(path, query, doing="waiting for the job")
        if job["Status"] == "dead":
            break
        index = job["ModifyIndex"]
    groups = call.client.get(
        f"{path}/summary", in_namespace(parent), doing="reading the job summary"
    )
    failed = sum(group["Failed"] + group["Lost"] for group in groups["Summary"].values())
    say(f"Job {job_id} finished" + (f"; {failed} allocations failed" if failed else ""))
    return 1 if failed else 0
