"""ACL.*Policies and ACL.GetPolicy: the named rule sets that tokens and roles reference."""

import msgspec

from nomadpy.acl.missing_permission import refusal
from nomadpy.acl.policy import FAILED, check_rules, parse_rules
from nomadpy.fsm import commands
from nomadpy.hcl.diagnostics import HclError
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models import calls
from nomadpy.models.access.acl import ANONYMOUS, Policy
from nomadpy.models.access.acl_requests import ACLPolicyListStub, PolicyWrite, ShownPolicy
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import acl
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.access_control.guards import (
    check_name,
    digest,
    own_policies,
    registration,
)
from nomadpy.server.kernel.endpoint_base import Services, commit
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.response_cache import encode
from nomadpy.state.engine.snapshot import Snapshot

MAX_PLACE = 1024
"""The maximum length of each name in a job ACL."""


class Policies:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        register = registration(services)
        register(acl.LIST_POLICIES, self.list)
        register(acl.GET_POLICY, self.get)
        register(acl.UPSERT_POLICY, self.upsert)
        register(acl.DELETE_POLICY, self.delete)

    async def list(self, context: CallContext, request: calls.Read) -> Answer:
        """All policies by name, or the caller's own."""
        principal, prefix = context.principal, request.options.prefix
        if not principal.rights.management:
            names = own_policies(self._core.snapshot(), principal)
            # Identical requests share a response, so visibility must be part of the key.
            request = msgspec.structs.replace(request, flags={"own": " ".join(sorted(names))})

        def is_visible(policy: Policy) -> bool:
            return policy.name.startswith(prefix) and (
                principal.rights.management or policy.name in names
            )

        def read(snapshot: Snapshot) -> Listing[Policy]:
            return Listing(
                snapshot.acl_policies().where(is_visible),
                request.options,
                token=lambda policy: policy.name,
                row=lambda policy: encode(_stub(policy)),
            )

        return await self._queries.page(
            context, acl.LIST_POLICIES, request, ("acl_policies",), read
        )

    async def get(self, context: CallContext, request: calls.Read) -> Answer:
        """Return one policy with its rules. Any caller can read the anonymous policy."""
        principal, name = context.principal, request.id
        own = own_policies(self._core.snapshot(), principal)
        if not principal.rights.management and name not in (ANONYMOUS, *own):
            raise refusal(("management",))

        return await self._queries.row(
            request.options,
            "acl_policies",
            lambda snapshot: snapshot.acl_policy(name),
            missing="ACL policy not found",
            key=name,
            show=_with_parsed_rules,
        )

    async def upsert(self, _: CallContext, request: PolicyWrite) -> Answer:
        """Create or replace a policy."""
        policy = request.policy
        stored = self._core.snapshot().acl_policy(policy.name)
        problems = check_policy(policy, stored)
        if problems:
            raise InvalidRequestError(f"policy 0 invalid: {format_errors(problems)}")
        written = [policy.name, policy.description, policy.rules, policy.job_acl]
        policy = msgspec.structs.replace(policy, hash=digest(written))
        return await commit(
            self._core,
            commands.ACLPolicyUpsert(policies=[policy]),
            request.options,
            ("acl_policies", policy.name),
        )

    async def delete(self, _: CallContext, request: calls.Write) -> Answer:
        """Delete a policy. Deleting a missing policy is not an error."""
        return await commit(
            self._core,
            commands.ACLPolicyDelete(names=[request.id]),
            request.options,
            ("acl_policies", request.id),
        )


def check_policy(policy: Policy, stored: Policy | None = None) -> list[str]:
    """Return a policy's validation errors.

    `stored` is the policy being replaced. Unchanged rules may contain ineffective names that
    earlier releases accepted.
    """
    problems = check_name(policy.name, policy.description)
    try:
        if stored is not None and stored.rules == policy.rules:
            parse_rules(policy.rules)
        else:
            check_rules(policy.rules)
    except HclError as problem:
        problems.append(f"failed to parse rules: {FAILED}{problem.message}")
    except InvalidRequestError as problem:
        problems.append(f"failed to parse rules: {problem.message}")
    bound = policy.job_acl
    if bound is not None:
        if bound.job_id and not bound.namespace:
            problems.append("namespace must be set to set job ID")
        if bound.group and not bound.job_id:
            problems.append("job ID must be set to set group")
        if bound.task and not bound.group:
            problems.append("group must be set to set task")
        if max(map(len, (bound.namespace, bound.job_id, bound.group, bound.task))) > MAX_PLACE:
            problems.append(f"names in a job ACL must be at most {MAX_PLACE} characters")
    return problems


def _with_parsed_rules(policy: Policy) -> ShownPolicy:
    return ShownPolicy(**msgspec.structs.asdict(policy), rules_json=parse_rules(policy.rules))


def _stub(policy: Policy) -> ACLPolicyListStub:
    return ACLPolicyListStub(
        name=policy.name,
        description=policy.description,
        job_acl=policy.job_acl,
        hash=policy.hash,
        create_index=policy.create_index,
        modify_index=policy.modify_index,
    )
