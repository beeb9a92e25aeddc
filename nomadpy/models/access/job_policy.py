"""Admission policies. They use the API of Nomad's Sentinel policies, but are written in CEL."""

from nomadpy.models.base import Wire

SUBMIT_JOB = "submit-job"
ADVISORY, SOFT, HARD = LEVELS = ("advisory", "soft-mandatory", "hard-mandatory")


class SentinelPolicyListStub(Wire, frozen=True, kw_only=True):
    """A policy summary. `enforcement_level` is advisory, soft-mandatory or hard-mandatory."""

    name: str = ""
    description: str = ""
    scope: str = SUBMIT_JOB
    enforcement_level: str = ADVISORY
    create_index: int = 0
    modify_index: int = 0


class SentinelPolicy(SentinelPolicyListStub, frozen=True, kw_only=True):
    """An admission policy. `policy` is a single CEL expression."""

    policy: str = ""
