"""The routes of runs. Each function makes one attempt, and raises CliError."""

import math
from collections.abc import Sequence

import msgspec

from nomadpy.api_client.client import Client, Response, escaped
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.api_client.progress import meter_of
from nomadpy.api_client.run_files.uploads import Form, Input, request_fields
from nomadpy.models.base import Wire
from nomadpy.models.jobs.run import Run, RunRequest
from nomadpy.models.jobs.run_outputs import RunLog, RunOutput


class _Canceled(Wire, frozen=True):
    canceled: int


class _Deleted(Wire, frozen=True):
    deleted: int
    has_more: bool


def run_path(run_id: str) -> str:
    """Return the route of a run, given its ID or that of its batch job."""
    return f"/v1/run/{escaped(run_id)}"


def runs_path(job_id: str) -> str:
    """Return the route of a job's runs."""
    return f"/v1/job/{escaped(job_id)}/runs"


def submit_run(
    client: Client,
    job_id: str,
    request: RunRequest,
    inputs: Sequence[Input],
    *,
    key: str,
    namespace: str | None = None,
    wait_s: float = 0,
    inputs_from: Sequence[RunOutput] = (),
) -> Run:
    """Start a run. key: makes it safe to repeat the call."""
    path = runs_path(job_id)
    query = {"namespace": namespace, "wait": _wait(wait_s)}
    headers = _key_header(key)
    if inputs:
        form = Form(request, inputs, inputs_from)
        response = client.upload(
            path, form.chunks(meter_of(client.listener)), query, headers | form.headers
        )
    else:
        body = request_fields(request, inputs_from) if inputs_from else request
        response = client.raw(
            "POST", path, data=msgspec.json.encode(body), query=query, headers=headers
        )
    return _decode(client, response, Run, "starting the run")


def read_run(
    client: Client, run_id: str, namespace: str | None = None, *, wait_s: float = 0
) -> Run:
    """Return a run once it has finished, or after `wait_s`."""
    response = client.raw(
        "GET", run_path(run_id), query={"namespace": namespace, "wait": _wait(wait_s)}
    )
    return _decode(client, response, Run, "reading the run")


def find_run(
    client: Client, job_id: str, namespace: str | None = None, *, wait_s: float = 0
) -> Run | None:
    """Like `read_run`, but return None if the job has no run."""
    try:
        return read_run(client, job_id, namespace, wait_s=wait_s)
    except ApiError as error:
        if error.code == 404:
            return None
        raise


def read_log(
    client: Client,
    run_id: str,
    cursor: str,
    *,
    index: int | None,
    group: str,
    task: str,
    wait_s: float,
) -> RunLog:
    """Return the next piece of a run's stdout, which is empty if there is none after `wait_s`."""
    query = {
        "cursor": cursor or None,
        "index": index,
        "group": group or None,
        "task": task or None,
        "wait": _wait(wait_s),
    }
    response = client.raw("GET", f"{run_path(run_id)}/logs/next", query=query)
    doing = "following the stdout"
    return _decode(client, response, RunLog, doing)


def list_runs(
    client: Client,
    job_id: str,
    *,
    state: str = "",
    per_page: int,
    next_token: str = "",
    key: str | None = None,
) -> tuple[list[Run], str]:
    """Return a page of a job's runs, newest first and without instances, and the token of the next page.

    key: list only the run with this idempotency key.
    """
    query = {
        "key": key,
        "state": state or None,
        "per_page": per_page,
        "next_token": next_token or None,
    }
    response = client.raw("GET", runs_path(job_id), query=query)
    page = _decode(client, response, list[Run], "listing runs")
    return page, response.headers.get("x-nomad-nexttoken", "")


def cancel_run(client: Client, run_id: str, *, state: str = "") -> Run:
    """Start to stop a run, or with the state "queued", only one that has not started."""
    response = client.raw("POST", f"{run_path(run_id)}/cancel", query={"state": state or None})
    return _decode(client, response, Run, "canceling the run")


def cancel_runs(client: Client, job_id: str, *, state: str = "") -> int:
    """Start to stop all of a job's runs, or only those that are "queued", and return how many there were."""
    doing = "canceling the runs"
    response = client.raw("POST", f"{runs_path(job_id)}/cancel", query={"state": state or None})
    return _decode(client, response, _Canceled, doing).canceled


def retry_run(client: Client, run_id: str, *, key: str) -> Run:
    """Start the next attempt, for the indexes that did not succeed."""
    response = client.raw("POST", f"{run_path(run_id)}/retry", headers=_key_header(key))
    return _decode(client, response, Run, "retrying the run")


def delete_run(client: Client, run_id: str) -> None:
    """Delete a finished run and its files."""
    client.delete(run_path(run_id), doing="deleting the run")


def delete_runs(client: Client, job_id: str, *, age_ns: int, state: str = "") -> int:
    """Delete a job's results that are at least this old, and return their number. This makes a request for every few thousand."""
    query = {"older_than": f"{age_ns}ns", "state": state or None}
    total = 0
    while True:
        response = client.raw("POST", f"{runs_path(job_id)}/delete", query=query)
        result = _decode(client, response, _Deleted, "deleting the runs")
        total += result.deleted
        if not result.has_more:
            return total


def _wait(wait_s: float) -> str | None:
    return f"{math.ceil(wait_s * 1000)}ms" if wait_s else None


def _key_header(key: str) -> dict[str, str]:
    if not (key.isascii() and key.isprintable()):
        raise UsageError("The idempotency key must be printable ASCII.")
    return {"Idempotency-Key": key}


def _decode[T](client: Client, response: Response, kind: type[T], doing: str) -> T:
    if response.status == 405 or (response.status == 404 and not response.body):
        raise ApiError(404, "the agent has no runs API", doing)
    if response.status != 200:
        raise client.failed(response, doing)
    try:
        return msgspec.json.decode(response.body, type=kind)
    except msgspec.DecodeError as cause:
        raise CliError(f"Error {doing}: unexpected response: {cause}") from cause
