"""Decide who sees the secret values in jobs, and redact them for everyone else.

Every reply and event that includes part of a job goes through `SecretsView`. So does every list filter, which could
otherwise test a value that the reply hides. A node gets its own allocations from Alloc.GetMany, which redacts nothing.
"""

import re
from typing import Any

import msgspec
from msgspec.structs import replace

from nomadpy.acl.permissions import Rights
from nomadpy.jobspec.diff import diff_jobs
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.diff import JobDiff
from nomadpy.models.jobs.job import Job, JobListStub, VersionSubmission
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.models.network.secret_tags import REDACTED, published_tags
from nomadpy.models.stacks.release import StackRelease
from nomadpy.models.user_secrets import JobRedactor
from nomadpy.rpc.authorization import Needs, granted

READ_SECRETS: Needs = (
    "namespace:read-job-secrets",
    "namespace:submit-job",
    "namespace:register-job",
)
"""Whoever can submit a job can run it with other code, and so could print its values anyway."""
SECRET_TOPICS: dict[str, type] = {"Job": Job, "Service": ServiceRegistration}
"""The event topics whose payload can have secrets, with its type."""
_NUMBERED = re.compile(re.escape(REDACTED.encode()) + rb"#[0-9]+")


class SecretsView:
    """What one caller sees of jobs. It keeps each job that it redacts, so use it for only one reply."""

    def __init__(self, rights: Rights) -> None:
        self._rights = rights
        self._redactor = JobRedactor()

    def hides(self, namespace: str) -> bool:
        """Whether the caller gets placeholders in this namespace."""
        return not granted(READ_SECRETS, self._rights, namespace)

    def show[T](self, row: T) -> T:
        """Return a row as the caller may see it. One that includes no part of a job stays as it is."""
        shown: Any = row
        if isinstance(row, Job | JobListStub | VersionSubmission) and self.hides(row.namespace):
            shown = self._redactor.redact(row)
        elif isinstance(row, Allocation) and self.hides(row.namespace):
            shown = replace(row, job=self._redactor.redact(row.job))
        elif isinstance(row, StackRelease) and self.hides(row.namespace):
            shown = _without_digests(row)
        elif isinstance(row, ServiceRegistration):
            shown = self.service(row)
        return shown  # type: ignore[no-any-return]

    def service(self, row: ServiceRegistration) -> ServiceRegistration:
        """Return a registration as the caller may see it."""
        if row.tags and self.hides(row.namespace):
            return replace(row, tags=published_tags(row.tags))
        return row

    def diff(self, old: Job | None, new: Job) -> JobDiff:
        """Return the diff of two jobs. It still shows which of the hidden values differ."""
        if not self.hides(new.namespace):
            return diff_jobs(old, new)
        numbered = diff_jobs(*_NumberingRedactor().redact((old, new)))
        text = _NUMBERED.sub(REDACTED.encode(), msgspec.json.encode(numbered))
        return msgspec.json.decode(text, type=JobDiff)

    def event(self, topic: str, body: bytes) -> bytes:
        """Return the JSON of an event as the caller may see it. topic: one of SECRET_TOPICS."""
        event = msgspec.json.decode(body)
        payload = event["Payload"]
        payload[topic] = self.show(msgspec.convert(payload[topic], SECRET_TOPICS[topic]))
        return msgspec.json.encode(event)


def _without_digests(release: StackRelease) -> StackRelease:
    """A digest covers a job's secrets, so it would confirm a guessed password."""
    return replace(
        release,
        services=tuple(replace(step, digest="") for step in release.services),
        reverts=tuple(replace(step, digest="") for step in release.reverts),
    )


class _NumberingRedactor(JobRedactor):
    """Gives equal values equal placeholders, and different values different ones."""

    def __init__(self) -> None:
        super().__init__()
        self._numbers: dict[str, int] = {}

    def placeholder(self, secret: str) -> str:
        return f"{REDACTED}#{self._numbers.setdefault(secret, len(self._numbers))}"
