"""The errors and warnings that only the SDK raises. The rest are the servers' own, from runtime/errors.py."""

import inspect
import warnings
from contextvars import ContextVar
from typing import Any, NamedTuple

from nomadpy.models.jobs.run import Run
from nomadpy.runtime.errors import IndefiniteError, NomadError


class JobFailedError(NomadError):
    """The job was accepted, but it or its deployment failed, or it was stopped or replaced."""

    code = "job-failed"


class RunFailedError(JobFailedError):
    """A run finished without succeeding. `run` has its result."""

    code = "run-failed"
    run: Run


class WaitTimeoutError(IndefiniteError):
    """The wait timed out. The operation was not undone, and may still succeed."""

    code = "wait-timeout"


class LockLostError(NomadError):
    """The lock expired or was released, so another process may hold it."""

    code = "lock-lost"


class IneffectiveFaultError(NomadError):
    """A fault had no effect or did not last, so the block proves nothing about the service."""

    code = "ineffective-fault"


class NomadWarning(UserWarning):
    """A problem that did not stop the operation, such as a job setting that has no effect."""


class CallSite(NamedTuple):
    """The line of the user's program that called the SDK."""

    filename: str
    line: int
    module_globals: dict[str, Any]


CALL_SITE: ContextVar[CallSite] = ContextVar("nomadpy.sdk.call_site")
"""Set in the asyncio client's threads, whose stacks do not include the caller."""
_LIBRARIES = ("nomadpy", "contextlib", "asyncio")


def find_call_site() -> CallSite:
    """Return the innermost line on the stack that is outside the SDK."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").partition(".")[0] in _LIBRARIES:
        frame = frame.f_back
    return CallSite(frame.f_code.co_filename, frame.f_lineno, frame.f_globals)


def warn(message: str) -> None:
    """Issue a warning at the caller's line, unless the message is empty."""
    if message:
        site = CALL_SITE.get(None) or find_call_site()
        warnings.warn_explicit(
            message,
            NomadWarning,
            site.filename,
            site.line,
            module=site.module_globals.get("__name__", "<string>"),
            registry=site.module_globals.setdefault("__warningregistry__", {}),
        )
