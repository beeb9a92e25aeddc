"""Messages between a server and its policy worker process."""

import msgspec

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.base import Wire
from nomadpy.models.jobs.job import Job


class Submitter(Wire, frozen=True, kw_only=True):
    """The job's submitter, without the token secret. `policies` excludes those granted through
    roles.
    """

    name: str = ""
    management: bool = False
    policies: list[str] | None = None


class Variables(msgspec.Struct, frozen=True, kw_only=True):
    """The variables that a policy can read."""

    job: Job
    existing_job: Job | None = None
    job_namespace: Namespace | None = None
    token: Submitter = Submitter()


class Question(msgspec.Struct, frozen=True):
    """An evaluation request. `variables` is encoded once for all policies; None only validates the
    source.
    """

    source: str
    variables: bytes | None = None


class Verdict(msgspec.Struct, frozen=True):
    """An evaluation result. `reason` explains a failure, and is "" if the policy simply returned
    false.
    """

    passed: bool
    reason: str = ""
