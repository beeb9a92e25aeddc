"""The errors and warnings that only the SDK raises. The rest are the servers' own, from runtime/errors.py."""

from __future__ import annotations

import warnings

from nomadpy.runtime.errors import IndefiniteError, NomadError


class JobFailedError(NomadError):
    """The job was accepted, but it or its deployment failed, or it was stopped or replaced."""

    code = "job-failed"


class WaitTimeoutError(IndefiniteError):
    """The wait timed out. The operation was not undone, and may still succeed."""

    code = "wait-timeout"


class LockLostError(NomadError):
    """The lock expired or was released, so another process may hold it."""

    code = "lock-lost"


class NomadWarning(UserWarning):
    """A problem that did not stop the operation, such as a job setting that has no effect."""


def warn(message: str) -> None:
    """Issue a warning, unless the message is empty."""
    if message:
        warnings.warn(message, NomadWarning, stacklevel=3)
