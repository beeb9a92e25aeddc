"""Read and show the progress of a stack's jobs."""

import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import partial
from typing import Literal

import msgspec

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import UsageError
from nomadpy.api_client.monitoring.placement import waits
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.jobs import read_health
from nomadpy.api_client.views import views
from nomadpy.importers.jobs.stack import JobText
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.replies import JobRegisterResponse
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.stacks.verdict import describe_health
from nomadpy.models.statuses import EVAL_TERMINAL
from nomadpy.runtime.printable import each_line, one_line

MONITOR_VARIABLE = "NOMADPY_MONITOR"
WatchMode = Literal["none", "until verdict", "whole"]
"""How far to follow a deployed release: not at all, until its verdict, or through the revert that may follow too."""


def watch_mode(monitor: bool | None, *, is_interactive: bool) -> WatchMode:
    """Return the mode for -monitor, or else NOMADPY_MONITOR. Without either, a script waits, because nobody reads its output."""
    if monitor is None and (text := os.environ.get(MONITOR_VARIABLE, "").lower()):
        if text not in ("true", "false", "1", "0"):
            raise UsageError(
                f'{MONITOR_VARIABLE} must be true or false, not "{one_line(text[:40])}"'
            )
        monitor = text in ("true", "1")
    if monitor is None:
        return "none" if is_interactive else "until verdict"
    return "whole" if monitor else "none"


class RolloutMonitor(ABC):
    """What a front end supplies to show a rollout. Methods raise CliError."""

    watch_mode: WatchMode = "none"

    def __init__(self, client: Client) -> None:
        self.client = client

    @abstractmethod
    def monitor(self, evaluation: Evaluation, response: JobRegisterResponse, /) -> int | None:
        """Follow an evaluation and its deployment. Returns 0, 1 or NOT_PLACED, or None if it placed tasks without one."""

    def pause(self, status: str) -> None:  # noqa: B027 - optional
        """Called about once a second while a release makes no progress. A front end can raise an error to end the wait."""

    def explain(self, job: JobText, health: JobHealth) -> None:
        """Report why a job fails the rollout. A front end can add the task's output."""
        self.client.report(describe_job(job, health))


def watch_job[View: msgspec.Struct](
    client: Client, kind: type[View], job: Job | JobText | JobListStub, part: str
) -> Iterator[list[View]]:
    """Yield a job's evaluations or allocations at least once a second."""
    reader = RetryingReader(client, client.warn)
    index = 0
    while True:
        path, query, _ = watch_request(job, part, index)
        rows, index = reader.get_indexed(path, query, doing=f"listing {part}")
        yield views(kind, rows)


def watch_request(job: Job | JobText | JobListStub, part: str, index: int = 0) -> Read:
    """Return the request that `watch_job` sends."""
    query = {"namespace": job.namespace, "index": index, "wait": "1s"}
    return Read(f"/v1/job/{escaped(job.id)}/{part}", query)


def health_reads(job: JobText) -> Iterator[Read]:
    """Yield the reads of a job's allocations and health, for `Client.read_ahead`."""
    yield watch_request(job, "allocations")
    yield Read(f"/v1/job/{escaped(job.id)}/health", {"namespace": job.namespace})


def job_health(client: Client, job: JobText) -> JobHealth | None:
    """Return None if the job has been purged, or the servers are too old to report health."""
    read = partial(read_health, client, job.id, job.namespace)
    return RetryingReader(client, client.warn).retry(read)


def describe_job(job: JobText, health: JobHealth) -> str:
    """Return a job's health as a sentence that is safe to print."""
    return one_line(describe_health(job.id, health))


def deciding_evaluation(
    job: JobText, rows: list[Evaluation], response: JobRegisterResponse
) -> tuple[Evaluation | None, str]:
    """Return the first evaluation since the registration that did not just wait for dependencies, and what those were."""
    waiting = ""
    for evaluation in sorted(rows, key=lambda row: row.create_index):
        is_earlier = evaluation.create_index < response.eval_create_index
        if is_earlier and evaluation.id != response.eval_id:
            continue
        if evaluation.status not in EVAL_TERMINAL or evaluation.status == "canceled":
            continue
        if not evaluation.waits_for:
            return evaluation, waiting
        lines = waits(msgspec.to_builtins(evaluation.waits_for), "  ")
        waiting = waiting or each_line([f"{job.id} is waiting for:", *lines])
    return None, waiting
