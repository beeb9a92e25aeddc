"""A typed client for nomadpy clusters. docs/how-to/python-sdk.md is its manual.

It shares its libraries with the CLI, so that the two cannot disagree. They load on first use.
"""

from msgspec.structs import replace

from nomadpy.api_client.progress import ProgressEvent
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.event import Event
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.run import Run
from nomadpy.models.jobs.run_outputs import RunOutput
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.errors import (
    ConflictError,
    DefiniteError,
    EventsGoneError,
    IndefiniteError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
    UnreachableError,
    ValidationError,
)
from nomadpy.sdk._async_client import AsyncClient
from nomadpy.sdk._client import Client
from nomadpy.sdk._constructors import file, group, job, service, task, template, update
from nomadpy.sdk._errors import (
    IneffectiveFaultError,
    JobFailedError,
    LockLostError,
    NomadWarning,
    RunFailedError,
    WaitTimeoutError,
)
from nomadpy.sdk._faults import Fault
from nomadpy.sdk._job_files import load_job, validate
from nomadpy.sdk._lock import Lock
from nomadpy.sdk._results import KeyEdit, LogLine, Output, Plan, StackDeployment, Submission
from nomadpy.sdk._runs import RunOptions
from nomadpy.sdk._work import Work
from nomadpy.sdk._worker import serve, serve_batches

__all__ = [
    "AllocationListStub",
    "AsyncClient",
    "Client",
    "ConflictError",
    "DefiniteError",
    "Event",
    "EventsGoneError",
    "Fault",
    "IndefiniteError",
    "IneffectiveFaultError",
    "Job",
    "JobFailedError",
    "JobHealth",
    "KeyEdit",
    "Lock",
    "LockLostError",
    "LogLine",
    "NomadError",
    "NomadWarning",
    "NotFoundError",
    "Output",
    "PermissionDeniedError",
    "Plan",
    "ProgressEvent",
    "Run",
    "RunFailedError",
    "RunOptions",
    "RunOutput",
    "StackDeployment",
    "Submission",
    "Task",
    "TaskGroup",
    "UnreachableError",
    "ValidationError",
    "WaitTimeoutError",
    "Work",
    "file",
    "group",
    "job",
    "load_job",
    "replace",
    "serve",
    "serve_batches",
    "service",
    "task",
    "template",
    "update",
    "validate",
]
