"""Register, plan and stop a job in every region of its multiregion block.

Registration has two phases, both using the caller's token: every region validates its copy,
then every region registers it. Only a failure after validation can leave the job partially
registered, and the error lists the affected regions.

A job with a `Rollout`, such as the output of `job inspect`, is already one region's copy and
stays in that region.
"""

import contextlib
import functools
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.multiregion import count_warnings, file_counts, regional_copy
from nomadpy.jobspec.validation.error_list import format_errors, format_warnings
from nomadpy.models.calls import JobDeregister, JobWrite
from nomadpy.models.cluster.regions import CheckedCopy
from nomadpy.models.envelope import Answer
from nomadpy.models.jobs.job import Multiregion, RegionRollout
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.rpc.region_caller import RegionCaller
from nomadpy.runtime.errors import (
    DefiniteError,
    IndefiniteError,
    InvalidRequestError,
    NomadError,
    ValidationError,
)
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.organizations.regions.rollout import SETTLED, UNDER_WAY, rollout_status
from nomadpy.server.workloads.job_admission.admission import (
    admit,
    check_registration_enabled,
    region_errors,
)
from nomadpy.server.workloads.job_admission.preserved_fields import with_preserved_fields
from nomadpy.state.tables.jobs import enforce, same_spec


class MultiregionWrites:
    """Wraps the job handlers on the leader."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._enforcement = services.enforcement
        self._region = services.core.settings.region
        router = self._router = services.router
        router.register(jobs.CHECK_COPY, self.check)
        router.surround(jobs.REGISTER, self.register)
        router.surround(jobs.DEREGISTER, self.deregister)
        for method in (jobs.PLAN, jobs.VALIDATE, jobs.EXPLAIN_CHANGE):
            router.surround(method, functools.partial(self.dry_run, method))

    async def register(
        self, here: Handler[JobWrite, Answer], context: CallContext, request: JobWrite
    ) -> Answer:
        """Register the job in each of its regions. The response and any enforced index refer to the `_home` region."""
        names = self._regions_of(request)
        if not names:
            return await here(context, request)
        home = self._home(names)
        checks = await self._checks(request, names)
        responses: dict[str, Answer] = {}
        for name, copy in _copies(request, checks).items():
            try:
                responses[name] = await self._call_region(name, jobs.REGISTER, copy)
            except NomadError as error:
                if not responses:
                    raise
                raise IndefiniteError(
                    f"the job was registered only in {', '.join(responses)}, not in all of its "
                    f"regions; run it again. {error.message}"
                ) from error
        dropped = sorted(
            {name for checked in checks.values() for name in checked.regions} - set(names)
        )
        notes = [
            f"region {go_quote(name)} is no longer listed but keeps its copy of the job; stop it "
            "with `job stop -region`. No other region takes over its count, even after a failover"
            for name in dropped
        ]
        return _from_region(responses[home], home, [*notes, *count_warnings(request.job)])

    async def checked_copies(self, request: JobWrite) -> dict[str, JobWrite]:
        """Return each region's copy once all have validated theirs, or none for a job that needs no copies."""
        names = self._regions_of(request)
        return _copies(request, await self._checks(request, names)) if names else {}

    async def _checks(self, request: JobWrite, names: list[str]) -> dict[str, CheckedCopy]:
        home = self._home(names)
        unenforced = msgspec.structs.replace(request, enforce_index=None)
        return {
            name: await self._call_region(
                name, jobs.CHECK_COPY, request if name == home else unenforced
            )
            for name in names
        }

    async def check(self, context: CallContext, request: JobWrite) -> CheckedCopy:
        """Validate this region's copy, raising the same errors as a registration."""
        core, snapshot = self._core, self._core.snapshot()
        if self._region not in self._regions_of(request):
            raise InvalidRequestError(f'the job does not list region "{self._region}"')
        check_registration_enabled(snapshot)
        copy = self._own_copy(request)
        job = admit(
            copy.job,
            core.settings,
            snapshot,
            namespace=request.options.namespace,
            rules=core.extensions.admission_rules,
        ).job
        job = with_preserved_fields(job, copy, snapshot).job
        present = snapshot.job(job.namespace, job.id)
        block = (present and present.multiregion) or Multiregion()
        if block.rollout is None or block.rollout.id != request.options.request_id:
            # Otherwise, an earlier attempt of this request has advanced the index.
            enforce(present, request.enforce_index)
        await self._enforcement.check(
            snapshot, job, context.principal, override=request.policy_override
        )
        if present is None:
            return CheckedCopy()
        unchanged = (
            block.rollout is not None
            and same_spec(present, job)
            and rollout_status(snapshot, present, block.rollout.id) in SETTLED | UNDER_WAY
        )
        return CheckedCopy(
            index=present.job_modify_index,
            next_version=present.version + 1,
            unchanged=block.rollout if unchanged else None,
            regions=block.names,
        )

    async def dry_run(
        self,
        method: Method[JobWrite, Answer],
        here: Handler[JobWrite, Answer],
        context: CallContext,
        request: JobWrite,
    ) -> Answer:
        """Plan, validate or explain the copy of one region."""
        try:
            names = self._regions_of(request)
        except ValidationError:
            # The handler finds the same errors and reports them in its own format.
            names = []
        if not names:
            return await here(context, request)
        if self._region not in names:
            return await self._call_region(self._home(names), method, request)
        response = await here(context, self._own_copy(request))
        return _from_region(response, self._region, count_warnings(request.job))

    async def deregister(
        self, here: Handler[JobDeregister, Answer], context: CallContext, request: JobDeregister
    ) -> Answer:
        """Stop the job locally and, with `is_global`, in each of its reachable regions."""
        job = self._core.snapshot().job(request.options.namespace, request.job_id)
        block = job.multiregion if job is not None and request.is_global else None
        local = msgspec.structs.replace(request, is_global=False)
        failures = []
        for name in block.names if block and block.rollout else ():
            try:
                if name != self._region:
                    await self._call_region(name, jobs.DEREGISTER, local)
            except NomadError as error:
                failures.append(error.message)
        if not failures:
            return await here(context, local)
        # The job stays known here, so that the command can be repeated.
        await here(context, msgspec.structs.replace(local, purge=False))
        raise IndefiniteError(
            "failed to stop the job in some regions; repeat the command for them: "
            f"{'; '.join(failures)}"
        )

    def _regions_of(self, request: JobWrite) -> list[str]:
        """The regions that get a copy; none for an ordinary job and for a copy. Raises ValidationError."""
        raw = request.job.get("Multiregion")
        if not raw or raw.get("Rollout"):
            return []
        try:
            block = msgspec.convert(raw, Multiregion)
        except msgspec.ValidationError as cause:
            raise InvalidRequestError(f"invalid multiregion block: {cause}") from cause
        if problems := region_errors(
            block, request.job.get("Type") or "service", self._core.settings
        ):
            raise ValidationError(format_errors(problems))
        return block.names

    def _home(self, names: list[str]) -> str:
        return self._region if self._region in names else names[0]

    def _own_copy(self, request: JobWrite) -> JobWrite:
        """Return this region's copy with the current rollout, so that an unchanged job compares equal."""
        present = self._core.snapshot().job(request.options.namespace, request.job.get("ID", ""))
        rollout = present.multiregion.rollout if present and present.multiregion else None
        if rollout is not None:
            rollout = msgspec.structs.replace(rollout, counts=file_counts(request.job))
        return msgspec.structs.replace(
            request, job=regional_copy(request.job, self._region, rollout)
        )

    async def _call_region[Q: msgspec.Struct, R: msgspec.Struct](
        self, region: str, method: Method[Q, R], request: Q
    ) -> R:
        with contextlib.nullcontext() if region == self._region else in_region(region):
            return await RegionCaller(self._router, region).call(method, request)


@contextlib.contextmanager
def in_region(region: str) -> Iterator[None]:
    """Name the region in a DefiniteError that the block raises."""
    try:
        yield
    except DefiniteError as error:
        if f'region "{region}"' in error.message:
            raise
        text = f'{error.message.rstrip()} (region "{region}")'
        raise type(error)(
            text, status=error.status, subcode=error.subcode, **error.details
        ) from error


def _copies(request: JobWrite, checks: dict[str, CheckedCopy]) -> dict[str, JobWrite]:
    """The registration for each region. A job that is unchanged everywhere keeps its rollout, and so its versions."""
    same_rollout = (
        len({checked.unchanged and checked.unchanged.id for checked in checks.values()}) == 1
    )
    copies = {}
    for name, check in checks.items():
        rollout = (check.unchanged if same_rollout else None) or RegionRollout(
            # A retried request has the same ID, even under another leader.
            id=request.options.request_id,
            version=check.next_version,
            counts=file_counts(request.job),
        )
        job = regional_copy(request.job, name, rollout)
        copies[name] = msgspec.structs.replace(request, job=job, enforce_index=check.index)
    return copies


def _from_region(response: Answer, region: str, notes: list[str]) -> Answer:
    """Add the region that the IDs and indexes of an answer belong to."""
    body: dict[str, Any] = {**msgspec.json.decode(response.body), "Region": region}
    if notes and "Warnings" in body:
        body["Warnings"] = f"{body['Warnings']}\n{format_warnings(notes)}".lstrip()
    return written(body, response.index)
