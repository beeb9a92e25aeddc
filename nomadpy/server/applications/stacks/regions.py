"""Divide a release whose jobs span regions into one release for each region.

Each region then has its own history, and its leader judges and reverts its own release.
"""

import msgspec
from msgspec.structs import replace

from nomadpy.models.calls import JobWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.stacks.calls import ReleaseSubmit
from nomadpy.models.stacks.release import ReleaseResponse
from nomadpy.rpc.dispatch import CallContext, Handler
from nomadpy.rpc.methods import releases as methods
from nomadpy.rpc.region_caller import RegionCaller
from nomadpy.runtime.errors import IndefiniteError, NomadError
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.organizations.regions.job_writes import MultiregionWrites, in_region


class RegionalReleases:
    """Wraps Release.Submit on the leader. Every region checks the caller's token itself."""

    def __init__(self, services: Services, multiregion: MultiregionWrites | None) -> None:
        """multiregion: None unless regions are federated, in which case admission rejects a multiregion block."""
        self._router = services.router
        self._region = services.core.settings.region
        self._multiregion = multiregion
        services.router.surround(methods.SUBMIT, self.submit)

    async def submit(
        self, here: Handler[ReleaseSubmit, Answer], context: CallContext, request: ReleaseSubmit
    ) -> Answer:
        """Submit no region's release until all regions have admitted theirs."""
        shares = await self._shares(request)
        if shares.keys() == {self._region}:
            return await here(context, shares[self._region])

        async def send(region: str, share: ReleaseSubmit) -> Answer:
            if region == self._region:
                return await here(context, share)
            with in_region(region):
                return await RegionCaller(self._router, region).call(methods.SUBMIT, share)

        checks = {
            region: await send(region, replace(share, dry_run=True))
            for region, share in shares.items()
        }
        if request.dry_run:
            return self._combined(checks)
        answers: dict[str, Answer] = {}
        for region, share in shares.items():
            try:
                answers[region] = await send(region, share)
            except NomadError as error:
                if not answers:
                    raise
                raise IndefiniteError(
                    f"the release was submitted only in {', '.join(answers)}, not in all of its regions; "
                    f"deploy it again. {error.message}"
                ) from error
        return self._combined(answers)

    async def _shares(self, request: ReleaseSubmit) -> dict[str, ReleaseSubmit]:
        by_region: dict[str, list[JobWrite]] = {}
        for write in request.jobs:
            copies: dict[str, JobWrite] = {}
            if self._multiregion is not None:
                options = replace(request.options, namespace=write.options.namespace)
                copies = await self._multiregion.checked_copies(replace(write, options=options))
            for region, copy in copies.items():
                by_region.setdefault(region, []).append(replace(write, job=copy.job))
            if not copies:
                by_region.setdefault(write.job.get("Region") or self._region, []).append(write)
        return {
            region: replace(
                request,
                jobs=tuple(jobs),
                removed=request.removed if region == self._region else (),
                expected=request.expected if region == self._region else None,
            )
            for region, jobs in (by_region or {self._region: []}).items()
        }

    def _combined(self, answers: dict[str, Answer]) -> Answer:
        responses = {
            region: msgspec.json.decode(answer.body, type=ReleaseResponse)
            for region, answer in answers.items()
        }
        own = responses.pop(self._region, ReleaseResponse())
        others = responses.values()
        warnings = {job_id: text for other in others for job_id, text in other.warnings.items()}
        combined = replace(
            own,
            warnings=warnings | own.warnings,
            other_regions={
                region: other.release for region, other in responses.items() if other.release
            },
        )
        return written(combined, answers[self._region].index if self._region in answers else 0)
