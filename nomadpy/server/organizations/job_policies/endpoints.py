"""Sentinel.*: manage job admission policies."""

import re

import msgspec

from nomadpy.feature_state.job_policies import (
    JOB_POLICIES,
    JobPolicyDelete,
    JobPolicyUpsert,
    policies_by_prefix,
)
from nomadpy.models import calls
from nomadpy.models.access.job_policy import (
    LEVELS,
    SUBMIT_JOB,
    SentinelPolicy,
    SentinelPolicyListStub,
)
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import job_policies
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.server.organizations.job_policies.enforcement import Enforcement
from nomadpy.state.engine.snapshot import Snapshot

MAX_DESCRIPTION = 256
MAX_SOURCE = 16_384
_NAME = re.compile(r"[a-zA-Z0-9_-]{1,128}")


class JobPolicies:
    """RPC handlers."""

    def __init__(self, services: Services, enforcement: Enforcement | None = None) -> None:
        self._core = services.core
        self._queries = services.queries
        self._enforcement = enforcement or Enforcement()
        register = services.router.register
        register(job_policies.LIST, self.list)
        register(job_policies.GET, self.get)
        register(job_policies.UPSERT, self.upsert)
        register(job_policies.DELETE, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """The policies by name, without their sources."""

        def read(snapshot: Snapshot) -> Listing[SentinelPolicy]:
            policies = policies_by_prefix(snapshot, request.options.prefix)
            return Listing(policies, request.options, token=lambda policy: policy.name, row=_stub)

        return await self._queries.page(
            context, job_policies.LIST, request, (JOB_POLICIES.name,), read
        )

    async def get(self, _: CallContext, request: calls.Read) -> Answer:
        """One policy."""
        return await self._queries.row(
            request.options,
            JOB_POLICIES.name,
            lambda snapshot: snapshot.rows(JOB_POLICIES).get(request.id),
            missing="policy not found",
        )

    async def upsert(self, _: CallContext, request: calls.JobPolicyWrite) -> Answer:
        """Create or replace a policy. Existing jobs are not rechecked."""
        policy = await checked_job_policy(request.policy, self._enforcement)
        command = JobPolicyUpsert(policy=policy)
        return await commit(self._core, command, request.options, ("job_policies", policy.name))

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Remove a policy."""
        command = JobPolicyDelete(name=request.id)
        return await commit(self._core, command, request.options, ("job_policies", request.id))


async def checked_job_policy(policy: SentinelPolicy, enforcement: Enforcement) -> SentinelPolicy:
    """Return a policy as it is stored. Raises InvalidRequestError."""
    # Nomad's CLI sends the file verbatim.
    policy = msgspec.structs.replace(policy, policy=policy.policy.removeprefix("\ufeff"))
    _check(policy)
    await enforcement.check_source(policy)
    return policy


def _stub(policy: SentinelPolicy) -> bytes:
    fields = {name: getattr(policy, name) for name in SentinelPolicyListStub.__struct_fields__}
    return encode(SentinelPolicyListStub(**fields))


def _check(policy: SentinelPolicy) -> None:
    rules = {
        "name must be 1 to 128 letters, digits, hyphens or underscores": _NAME.fullmatch(
            policy.name
        ),
        f"scope must be {SUBMIT_JOB}": policy.scope == SUBMIT_JOB,
        f"level must be one of {', '.join(LEVELS)}": policy.enforcement_level in LEVELS,
        f"description must be at most {MAX_DESCRIPTION} characters": len(policy.description)
        <= MAX_DESCRIPTION,
        f"expression must be 1 to {MAX_SOURCE} characters": 0 < len(policy.policy) <= MAX_SOURCE,
    }
    broken = [rule for rule, is_valid in rules.items() if not is_valid]
    if broken:
        raise InvalidRequestError(f'policy "{policy.name}": {"; ".join(broken)}')
