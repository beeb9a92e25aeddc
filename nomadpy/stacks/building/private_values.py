"""Decide which jobs keep their values from `.env`, `env_file` and the shell in the release's variable."""

import functools
from collections.abc import Callable
from dataclasses import dataclass

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.importers.stack_storage import PrivateValues
from nomadpy.models.jobs.job import Job
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.release_files import values_path
from nomadpy.stacks.releases.secrets import read_secret

_ANY_RELEASE = f"/~{'0' * 12}"
_UNREACHABLE_INDEX = 2**53
_NO_ACCESS = 'this token cannot read and write the variables below "nomad/jobs/"'


@dataclass(frozen=True)
class ValueHider:
    """deployed: the stack's jobs by ID. build: converts the files. is_replaced: whether deploying a job replaces its tasks."""

    client: Client
    namespace: str
    deployed: dict[str, Job]
    build: Callable[[PrivateValues], Stack]
    is_replaced: Callable[[JobText], bool]
    warn: Callable[[str], None]
    is_read_only: bool = False
    """Whether another token will deploy the result, so that this one needs no write access."""

    def stack(self) -> Stack:
        """Return the stack with as many values hidden as possible, and warn about the others. Raises CliError."""
        # The jobs that already hide their values usually go on doing so, which saves a conversion.
        found = PrivateValues(set(self._already_hidden))
        stack = self.build(found)
        jobs = [job for job in stack.jobs if job.id in found.jobs]
        obstacles = {job.id: self._obstacle(job, found) for job in jobs}
        hidden = {job_id for job_id, obstacle in obstacles.items() if not obstacle}
        if hidden != found.hidden & obstacles.keys():
            stack = self.build(PrivateValues(hidden))
        # Unchanged values are already stored, so they need no write access.
        unsaved = hidden & {variable.job for variable in stack.variables if variable.imported}
        if self.is_read_only:
            unsaved = set()
        if denied := {
            job.id
            for job in jobs
            if job.id in unsaved and not self._may_use(view(Job, job.job), write=True)
        }:
            obstacles |= dict.fromkeys(denied, _NO_ACCESS)
            stack = self.build(PrivateValues(hidden - denied))
        self._report(jobs, obstacles)
        return stack

    def _obstacle(self, job: JobText, found: PrivateValues) -> str:
        """Return why a job's values must stay in it, or ""."""
        if job.id in found.oversized:
            return "they do not fit in 64 KiB along with the service's secrets and small files"
        if job.id not in self._already_hidden and not self._may_use(
            view(Job, job.job), write=False
        ):
            return _NO_ACCESS
        is_running = self._was_plain(job.id) and self.deployed[job.id].status != "dead"
        if is_running and not self.is_replaced(job):
            return "moving them would restart the service; its next update does that"
        return ""

    @functools.cached_property
    def _already_hidden(self) -> set[str]:
        """The deployed jobs that keep their values in a variable, if the token can use that."""
        jobs = (job for job in self.deployed.values() if not self._was_plain(job.id))
        return {job.id for job in jobs if self.is_read_only or self._may_use(job, write=False)}

    def _was_plain(self, job_id: str) -> bool:
        old = self.deployed.get(job_id)
        return old is not None and not any(values_path(old, *pair) for pair in job_tasks(old))

    def _may_use(self, job: Job, *, write: bool) -> bool:
        """Check the token's access with a request that cannot succeed."""
        path = f"nomad/jobs/{job.id}/{job_tasks(job)[0][0].name}{_ANY_RELEASE}"
        scope = {"namespace": self.namespace}
        try:
            if write:
                self.client.put(
                    f"/v1/var/{path}",
                    {"Items": {"probe": "probe"}},
                    {**scope, "cas": _UNREACHABLE_INDEX},
                )
            else:
                read_secret(self.client, path, self.namespace)
        except ApiError as error:
            return error.code != 403
        return True

    def _report(self, jobs: list[JobText], obstacles: dict[str, str]) -> None:
        for obstacle in dict.fromkeys(filter(None, obstacles.values())):
            names = ", ".join(job.id for job in jobs if obstacles[job.id] == obstacle)
            self.warn(
                f"The values from .env, env_file and the shell are stored in {names} instead of a variable, because {obstacle}. "
                "Viewers cannot read them, but they are not encrypted on the servers' disks."
            )
