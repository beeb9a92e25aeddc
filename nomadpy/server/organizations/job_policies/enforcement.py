"""Apply policies to a submitted job, producing warnings or a rejection."""

import asyncio
import importlib.util
import sys
from collections.abc import Awaitable, Callable

import msgspec

from nomadpy.acl.principal import Principal
from nomadpy.feature_state.job_policies import policies_by_prefix
from nomadpy.jobspec.validation.error_list import format_errors
from nomadpy.models.access.job_policy import ADVISORY, SOFT, SentinelPolicy
from nomadpy.models.jobs.job import Job
from nomadpy.runtime import logs
from nomadpy.runtime.errors import (
    DefiniteError,
    InvalidRequestError,
    PermissionDeniedError,
    ValidationError,
)
from nomadpy.server.organizations.job_policies.messages import (
    Question,
    Submitter,
    Variables,
    Verdict,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.subprocesses.pool import WorkerEndedError, WorkerPool, WorkerStartError

log = logs.get(__name__)

MAX_S = 2.0
PROCESSES = 2
IDLE_S = 600.0
_NO_LIBRARY = (
    "the leader cannot evaluate policies, because it lacks the CEL library. For every server, run "
    "`nomadpy cluster repair -policies USER@HOST`. On one that was installed by hand, install Rust and run "
    f"`{sys.executable} -m pip install 'common-expression-language==0.10.*'`"
)


class Enforcement:
    """Enforces policies on one server. Without policies, it starts no process and adds no latency."""

    def __init__(self) -> None:
        self._workers = WorkerPool(
            f"{__package__}.evaluate", Verdict, processes=PROCESSES, max_s=MAX_S, idle_s=IDLE_S
        )
        self.evaluate: Callable[[Question], Awaitable[Verdict]] = self._in_worker
        """Replaced on virtual time, which has no processes."""

    async def run(self) -> None:
        """Stop the worker processes when canceled."""
        try:
            await asyncio.Event().wait()
        finally:
            await self._workers.close()

    async def check_source(self, policy: SentinelPolicy) -> None:
        """Raise InvalidRequestError unless the policy is an expression over the known variables."""
        verdict = await self.evaluate(Question(policy.policy))
        if not verdict.passed:
            raise InvalidRequestError(
                f'policy "{policy.name}": {verdict.reason}. A policy is a single CEL expression, '
                "such as: job.Priority <= 70"
            )

    async def check(
        self, snapshot: Snapshot, job: Job, who: Principal, *, override: bool = False
    ) -> list[str]:
        """Return the warnings for a job. `override` bypasses soft-mandatory policies.

        Raises ValidationError listing the policies that reject it, or PermissionDeniedError for
        an unauthorized override.
        """
        warnings, rejections, overridden = [], [], []
        for policy, reason in await self._unmet(snapshot, job, who):
            level = policy.enforcement_level
            text = f'{level} policy "{policy.name}": {reason}'
            if level == ADVISORY:
                warnings.append(text)
            elif level == SOFT and override:
                warnings.append(f"{text} (overridden)")
                overridden.append(policy.name)
            else:
                rejections.append(
                    text
                    + (
                        " (use -policy-override to bypass it; reverts cannot be overridden)"
                        if level == SOFT
                        else ""
                    )
                )
        if rejections:
            raise ValidationError(format_errors(rejections))
        if overridden:
            _check_override(job, who, overridden)
        return warnings

    async def _unmet(
        self, snapshot: Snapshot, job: Job, principal: Principal
    ) -> list[tuple[SentinelPolicy, str]]:
        policies = list(policies_by_prefix(snapshot))
        variables = (
            msgspec.msgpack.encode(_variables(snapshot, job, principal)) if policies else b""
        )
        unmet = []
        for policy in policies:
            verdict = await self.evaluate(Question(policy.policy, variables))
            if not verdict.passed:
                unmet.append(
                    (policy, verdict.reason or policy.description or "the job violates this policy")
                )
        return unmet

    async def _in_worker(self, question: Question) -> Verdict:
        try:
            return await self._workers.request(question)
        except TimeoutError:
            return Verdict(passed=False, reason=f"evaluation took longer than {MAX_S:g}s")
        except WorkerEndedError:
            return Verdict(
                passed=False, reason="the expression uses too much memory or is nested too deeply"
            )
        except WorkerStartError as cause:
            if importlib.util.find_spec("cel") is None:
                raise DefiniteError(_NO_LIBRARY, status=501) from cause
            raise DefiniteError(
                f"the policy evaluator failed to start on the leader ({cause}); try again",
                status=503,
            ) from cause


def _variables(snapshot: Snapshot, job: Job, principal: Principal) -> Variables:
    policies = list(principal.token.policies or ()) if principal.token is not None else []
    return Variables(
        job=job,
        existing_job=snapshot.job(job.namespace, job.id),
        job_namespace=snapshot.namespace(job.namespace),
        token=Submitter(
            name=principal.name, management=principal.rights.management, policies=policies
        ),
    )


def _check_override(job: Job, principal: Principal, names: list[str]) -> None:
    if not principal.rights.allows("namespace:sentinel-override", job.namespace):
        raise PermissionDeniedError(
            "Permission denied: overriding a policy requires sentinel-override in namespace "
            f'"{job.namespace}"'
        )
    log.warning(
        "policies overridden",
        policies=",".join(names),
        namespace=job.namespace,
        job_id=job.id,
        accessor_id=principal.accessor_id,
    )
