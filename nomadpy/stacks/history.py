"""Match a stack's releases to its jobs' versions, and choose the one to roll back to. Pure."""

from collections.abc import Mapping, Sequence

from nomadpy.api_client.views import view
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.jobs.job import Job
from nomadpy.models.stacks.history import (
    DEPLOYED,
    ROLLED_BACK,
    SUBMITTED,
    Release,
    digest,
    same_jobs,
)
from nomadpy.models.stacks.release import StackRelease
from nomadpy.stacks.record import Intent
from nomadpy.stacks.requests import Row


class History:
    """releases: oldest first. versions: each current job's retained versions, newest first."""

    def __init__(
        self,
        releases: list[Release],
        versions: dict[str, list[Row]],
        unfinished: Intent | None = None,
        pins: Mapping[str, ImagePin] | None = None,
        attempts: Sequence[StackRelease] = (),
        members: Mapping[int, Mapping[str, Sequence[int]]] | None = None,
    ) -> None:
        """attempts: the releases that the servers carried out, newest first.

        members: the versions of each job by release number, if `versions` lack the secrets that their digests cover.
        """
        self._members = members
        self._attempts = attempts
        self._pins = pins or {}
        self.unfinished = unfinished or Intent()
        self.releases = releases
        self.versions = versions
        self._specs = {
            job_id: [(view(Job, job), digest(job)) for job in jobs]
            for job_id, jobs in versions.items()
        }

    def latest(self, job_id: str) -> Job:
        """Return a job's latest version."""
        return self._specs[job_id][0][0]

    def attempt_of(self, release: Release) -> StackRelease | None:
        """Return the servers' latest attempt at a release. Numbers start over after `down`."""
        for attempt in self._attempts:
            if attempt.number == release.number and attempt.history_time == release.time_ns:
                return attempt
        return None

    def images_of(self, release: Release) -> dict[str, ImagePin]:
        """Return a release's pinned images, by task."""
        return {task: self._pins[key] for task, key in release.images.items() if key in self._pins}

    def specs_in(self, release: Release, job_id: str) -> dict[int, Job]:
        """Return the retained versions of a job that belong to a release, by number and newest first."""
        entry, specs = release.jobs.get(job_id), self._specs.get(job_id, [])
        if entry is None:
            return {}
        if self._members is not None:
            numbers = self._members.get(release.number, {}).get(job_id, ())
            return {job.version: job for job, _ in specs if job.version in numbers}
        # An upgrade can add fields to stored jobs, so the recorded version's present digest counts too.
        present = {
            hashed for job, hashed in specs if job.job_modify_index == entry.job_modify_index
        }
        return {job.version: job for job, hashed in specs if hashed in {entry.digest, *present}}

    def versions_in(self, release: Release, job_id: str) -> list[Row]:
        """Like `specs_in`, but return the stored documents."""
        numbers = self.specs_in(release, job_id)
        return [job for job in self.versions.get(job_id, ()) if job["Version"] in numbers]

    def releases_of(self, job_id: str, version: int) -> list[Release]:
        """Return the releases that a job version belongs to, oldest first."""
        return [release for release in self.releases if version in self.specs_in(release, job_id)]

    def has_current(self, release: Release, job_id: str) -> bool:
        """Whether a job's latest version belongs to a release."""
        matching = self.specs_in(release, job_id)
        return bool(matching) and self.latest(job_id).version in matching

    def is_current(self, release: Release) -> bool:
        """Whether all of a release's jobs are at its versions."""
        return all(self.has_current(release, job_id) for job_id in release.jobs)

    def is_reverting(self, release: Release) -> bool:
        """Whether a service was submitted again after a current release, and that version is not stable yet."""
        return any(
            (job := self.latest(job_id)).type == "service"
            and job.job_modify_index > entry.job_modify_index
            and not job.stable
            and any(group.update and group.update.max_parallel for group in job.task_groups or ())
            for job_id, entry in release.jobs.items()
        )

    def status(self, release: Release) -> str:
        """Return a release's status. One that neither the servers nor a command followed is deployed once its services are stable."""
        if release.status == DEPLOYED and self._was_reverted(release):
            return ROLLED_BACK
        if release.status != SUBMITTED or self.attempt_of(release):
            return release.status
        # A rollback repeats a specification, and an earlier success proves nothing about this attempt.
        is_stable = all(
            any(
                job.job_modify_index >= entry.job_modify_index
                and (job.stable or job.type != "service")
                for job in self.specs_in(release, job_id).values()
            )
            for job_id, entry in release.jobs.items()
        )
        return DEPLOYED if is_stable else SUBMITTED

    def _was_reverted(self, release: Release) -> bool:
        """Whether a later release's revert went back past this one, which had not passed."""
        attempts = filter(None, map(self.attempt_of, self.releases))
        return any(0 < later.reverts_to < release.number < later.number for later in attempts)

    def rollback_target(self) -> Release | None:
        """Return the last good release, or the one before it if the stack has not changed since.

        One that did not pass is the last resort. An interrupted rollback keeps its target.
        """
        if (number := self.unfinished.rollback_to) and self.releases:
            # Recording the rollback as the newest release can have dropped the target.
            return next((r for r in self.releases if r.number == number), self.releases[-1])
        good = [release for release in self.releases if self.status(release) == DEPLOYED]
        if good and good[-1] is self.releases[-1] and self.is_current(good[-1]):
            good = [release for release in good if not same_jobs(release.jobs, good[-1].jobs)]
        passed = [release for release in good if not self._is_unproven(release)]
        return next(reversed(passed or good), None)

    def _is_unproven(self, release: Release) -> bool:
        verdicts = {row.verdict for row in self._attempts if row.history_time == release.time_ns}
        return "unknown" in verdicts and "pass" not in verdicts
