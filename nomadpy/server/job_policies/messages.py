"""What a server and the process that evaluates policies send each other."""

from __future__ import annotations

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.job import Job
from nomadpy.models.namespace import Namespace


class Submitter(Wire, frozen=True, kw_only=True):
    """Who submits a job; never the secret. policies: those that the token has itself, not through roles."""

    name: str = ""
    management: bool = False
    policies: list[str] | None = None


class Variables(msgspec.Struct, frozen=True, kw_only=True):
    """What a policy can read, by these names."""

    job: Job
    existing_job: Job | None = None
    job_namespace: Namespace | None = None
    token: Submitter = Submitter()


class Question(msgspec.Struct, frozen=True):
    """variables: encoded once for all policies; None only checks the source."""

    source: str
    variables: bytes | None = None


class Verdict(msgspec.Struct, frozen=True):
    """reason: why it did not pass; "" when the policy only says false."""

    passed: bool
    reason: str = ""
