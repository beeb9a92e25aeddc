"""Requests that start runs."""

from __future__ import annotations

from nomadpy.models.calls.base import Call
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import RunFile


class RunSubmit(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Run.Submit.

    inputs: files that are already stored. check_only: make every check, and store nothing. will_wait: reject a caller
    that could not read the result.
    """

    job_id: str
    request: RunRequest = RunRequest()
    inputs: tuple[RunFile, ...] = ()
    idempotency_key: str = ""
    check_only: bool = False
    will_wait: bool = False
    options: WriteOptions = WriteOptions()

    def __repr__(self) -> str:
        """Omit the caller's data."""
        return f"RunSubmit({self.job_id!r})"


class RunRetry(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Run.Retry."""

    id: str
    idempotency_key: str = ""
    options: WriteOptions = WriteOptions()
