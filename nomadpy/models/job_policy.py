"""Policies for jobs. On the wire they are Nomad's Sentinel policies; their language is CEL."""

from __future__ import annotations

from nomadpy.models.base import Wire

SUBMIT_JOB = "submit-job"
ADVISORY, SOFT, HARD = LEVELS = ("advisory", "soft-mandatory", "hard-mandatory")


class SentinelPolicyListStub(Wire, frozen=True, kw_only=True):
    """enforcement_level: advisory warns, soft-mandatory refuses unless it is overridden, hard-mandatory refuses."""

    name: str = ""
    description: str = ""
    scope: str = SUBMIT_JOB
    enforcement_level: str = ADVISORY
    create_index: int = 0
    modify_index: int = 0


class SentinelPolicy(SentinelPolicyListStub, frozen=True, kw_only=True):
    """policy: one expression."""

    policy: str = ""
