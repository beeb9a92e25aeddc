"""The `job dispatch` and `job periodic force` commands, which launch child jobs."""

import os
import shlex
from functools import partial
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError, CliError, LocalFileError, UsageError, if_interrupted
from nomadpy.api_client.routes.runs import find_run, read_run, submit_run
from nomadpy.api_client.run_files.uploads import default_name, find_inputs
from nomadpy.api_client.settings import format_command
from nomadpy.cli.commands.job.health import wait_for
from nomadpy.cli.commands.runs import OUTPUT, WAIT
from nomadpy.cli.core.command import DETACH, JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import many, number, text
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.open_ui import UI, job_page, open_page
from nomadpy.cli.core.output import pairs, say
from nomadpy.cli.progress.follow import Follower
from nomadpy.cli.progress.runs import RunScreen
from nomadpy.hcl.durations import duration_or_none
from nomadpy.local.text_input import read_bytes
from nomadpy.models import gotime
from nomadpy.models.jobs.run import GENERATED_KEY_PREFIX, Run, RunRequest
from nomadpy.models.jobs.run_outputs import parse_output
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.printable import size

MAX_PAYLOAD = 16 * 1024
_NOT_PLACED = 2
_RUN_FLAGS = (
    many(
        "input",
        "A file or directory for the task's $NOMAD_INPUT_DIR. Use name=path to rename it. Can be repeated.",
        "path",
    ),
    many(
        "input-from",
        "Pass a finished run's outputs as inputs, without downloading them. Use run:path for one file or "
        "directory, and a name= prefix to rename it. Can be repeated.",
        "run",
    ),
    OUTPUT,
    number("count", "The number of instances."),
    text("time-limit", "How long each instance can run, such as 10m.", "duration"),
    text(
        "start-within",
        "Give up if the run is still queued after this long, such as 90s.",
        "duration",
    ),
    text(
        "not-before",
        "Do not start before a time such as 2030-01-31T09:00:00Z, or a delay such as 10m.",
        "time",
    ),
    number("retries", "How often to retry a failed instance."),
    number("cpu", "The task's CPU, in MHz."),
    number("memory", "The task's memory, in MB."),
    JSON,
)
"""The flags that need the runs API. Without them, the command uses Nomad's route."""


@command(
    "job dispatch [options] <job> [<file>]",
    "Dispatch an instance of a parameterized job. "
    "To send a payload, pass a file, or - to read it from stdin.\n\n"
    "The job's runs block sets the bounds for -count, -time-limit, -retries, -cpu and -memory.\n\n"
    "With -wait or -output, the exit code is the task's, 124 if the run timed out, or 1 for any other failure. "
    "Otherwise it is 0 if the job was dispatched, 1 on error, and 2 if a job without inputs or overrides "
    "could not be placed yet.",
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
        WAIT,
        *_RUN_FLAGS,
        DETACH,
        VERBOSE,
    ),
    operands=(1, 2),
    examples=(
        "nomadpy job dispatch -meta customer=acme report payload.json",
        "nomadpy job dispatch -wait -input talk.mov -output out/ transcode",
    ),
)
def dispatch(call: Call) -> int:
    """Dispatch a parameterized job."""
    try:
        stub = find_job(call.client, call.operand())
    except ApiError as error:
        if error.code != 403:
            raise
        # A token for one job's runs cannot list jobs.
        return _start_run(call, call.operand(), None)
    if call.wants_data or any(flag.name in call.options.given for flag in _RUN_FLAGS):
        return _start_run(call, stub["ID"], stub["Namespace"])
    return _dispatch(call, stub)


def _start_run(call: Call, job_id: str, namespace: str | None) -> int:
    options = call.options
    if options.text("id-prefix-template"):
        raise UsageError("-id-prefix-template does not work with files, overrides or -json")
    request = _run_request(call)
    inputs = find_inputs(map(_named_input, options.many("input")))
    inputs_from = list(map(parse_output, options.many("input-from")))
    key = options.text("idempotency-token") or GENERATED_KEY_PREFIX + SystemEntropy().uuid()
    submit = partial(
        submit_run,
        job_id=job_id,
        request=request,
        inputs=inputs,
        key=key,
        namespace=namespace,
        inputs_from=inputs_from,
    )
    with RunScreen(call) as screen:
        if screen.waits and options.on("detach"):
            raise UsageError("-detach cannot be combined with -wait or -output")
        advice = f"To try again without starting a second run, add: -idempotency-token {shlex.quote(key)}"
        try:
            with if_interrupted(advice):
                run = screen.retry(submit)
        except CliError as error:
            if error.is_rejection or isinstance(error, LocalFileError | UsageError):
                raise
            raise CliError(f"{error}\n{advice}") from error
        if inputs:
            screen.finish("inputs", f"stored ({size(sum(file.size for file in inputs))})")
        return _follow_run(call, screen, run)


def _follow_run(call: Call, screen: RunScreen, run: Run) -> int:
    child = [("Dispatched Job ID", run.run_job_id)] if run.run_job_id else []
    screen.say(pairs([*child, ("Run ID", run.id)]) + "\n")
    open_page(call, job_page({"ID": run.run_job_id or run.job_id, "Namespace": run.namespace}))
    return screen.follow(run)


def _run_request(call: Call) -> RunRequest:
    options = call.options
    return RunRequest(
        meta=_meta(options.many("meta")),
        payload=_payload(call.operand(1)) if len(call.operands) == 2 else None,
        count=options.number("count"),
        time_limit=_duration_ns(call, "time-limit"),
        start_within=_duration_ns(call, "start-within"),
        not_before=_not_before_ns(call),
        retries=options.number("retries"),
        priority=options.number("priority"),
        cpu=options.number("cpu"),
        memory_mb=options.number("memory"),
    )


def _duration_ns(call: Call, flag: str) -> int | None:
    if flag not in call.options.given:
        return None
    duration_ns = duration_or_none(call.options.text(flag))
    if duration_ns is None:
        raise UsageError(f"-{flag} must be a duration such as 90s or 2h")
    return duration_ns


def _not_before_ns(call: Call) -> int | None:
    if "not-before" not in call.options.given:
        return None
    value = call.options.text("not-before")
    if (delay_ns := duration_or_none(value)) is not None:
        return SystemClock().now_ns() + delay_ns
    try:
        return gotime.to_ns(value)
    except (ValueError, TypeError, OverflowError) as cause:
        raise UsageError(
            "-not-before must be a time such as 2030-01-31T09:00:00Z, or a delay such as 10m"
        ) from cause


def _named_input(argument: str) -> tuple[str, str]:
    name, sign, path = argument.partition("=")
    if sign and not os.path.lexists(argument):
        return name, path
    return default_name(argument), argument


def _dispatch(call: Call, stub: dict[str, Any]) -> int:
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
    if run_id := response.get("RunID"):
        with RunScreen(call) as screen:
            read = partial(read_run, run_id=run_id, namespace=stub["Namespace"])
            return _follow_run(call, screen, screen.retry(read))
    job_id, eval_id = response["DispatchedJobID"], response["EvalID"]
    say(pairs([("Dispatched Job ID", job_id), ("Evaluation ID", eval_id[: call.id_length])]))
    if not eval_id:
        say("This idempotency token was already used. Showing the job from the original dispatch.")
    open_page(call, job_page({"ID": job_id, "Namespace": stub["Namespace"]}))
    if options.on("detach"):
        return 0
    if options.on("wait"):
        with RunScreen(call) as screen:
            if run := screen.retry(partial(find_run, job_id=job_id, namespace=stub["Namespace"])):
                say()
                return screen.follow(run)
    if eval_id:
        say()
        status = Follower.of(call).evaluation(eval_id)
        is_queued = status == _NOT_PLACED and options.on("wait")
        if status and not is_queued:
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


def _payload(path: str) -> bytes:
    try:
        data = read_bytes(path)
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}") from cause
    if len(data) > MAX_PAYLOAD:
        raise CliError(
            f"{path} is {len(data)} bytes, which exceeds the payload limit of {MAX_PAYLOAD} bytes. Send it with -input instead."
        )
    return data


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
