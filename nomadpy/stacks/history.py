"""Match a stack's releases to its jobs' versions, and choose the one to roll back to. Pure."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from nomadpy.api_client.views import view, views
from nomadpy.models.image_pins import PIN_KEY, ImagePin, decode_pin, pin_of
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.stacks.record import (
    DEPLOYED,
    FAILED,
    ROLLED_BACK,
    SUBMITTED,
    Intent,
    JobRelease,
    Record,
    Release,
    drop_oldest_release,
)
from nomadpy.stacks.requests import Row, tasks_of

MAX_RELEASES = 10
_NOT_SPECIFICATION = frozenset(
    "Stop Status StatusDescription Stable Version VersionTag SubmitTime CreateIndex ModifyIndex "
    "JobModifyIndex NomadTokenID".split()
)


class History:
    """releases: oldest first. versions: each current job's retained versions, newest first."""

    def __init__(
        self,
        releases: list[Release],
        versions: dict[str, list[Row]],
        unfinished: Intent | None = None,
        pins: Mapping[str, ImagePin] | None = None,
    ) -> None:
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

    def images_of(self, release: Release) -> dict[str, ImagePin]:
        """Return a release's pinned images, by task."""
        return {task: self._pins[key] for task, key in release.images.items() if key in self._pins}

    def specs_in(self, release: Release, job_id: str) -> dict[int, Job]:
        """Return the retained versions of a job that belong to a release, by number and newest first."""
        entry, specs = release.jobs.get(job_id), self._specs.get(job_id, [])
        if entry is None:
            return {}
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
        """Return a release's status. One that nobody followed is deployed once its services are stable."""
        if release.status != SUBMITTED:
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

    def rollback_target(self) -> Release | None:
        """Return the last good release, or the one before it if the stack has not changed since.

        An interrupted rollback keeps its target.
        """
        if (number := self.unfinished.rollback_to) and self.releases:
            # Recording the rollback as the newest release can have dropped the target.
            return next((r for r in self.releases if r.number == number), self.releases[-1])
        good = [release for release in self.releases if self.status(release) == DEPLOYED]
        if good and good[-1] is self.releases[-1] and self.is_current(good[-1]):
            good = [release for release in good if not same_jobs(release.jobs, good[-1].jobs)]
        return good[-1] if good else None


def digest(job: Row) -> str:
    """Identify a stored job's specification, apart from its counts and its deployments for changed variables."""
    specification = {key: value for key, value in job.items() if key not in _NOT_SPECIFICATION}
    specification["TaskGroups"] = [
        {key: value for key, value in group.items() if key != "InputsVersion"}
        | {"Count": 0, "Scaling": _scaling_limits(group.get("Scaling") or {})}
        | ({"Tasks": list(map(_with_plain_pin, group["Tasks"]))} if group.get("Tasks") else {})
        for group in job.get("TaskGroups") or ()
    ]
    return hashlib.sha256(json.dumps(specification, sort_keys=True).encode()).hexdigest()[:12]


def same_jobs(first: dict[str, JobRelease], second: dict[str, JobRelease]) -> bool:
    """Whether two releases have the same jobs with the same specifications."""
    return first.keys() == second.keys() and not _changed(first, second)


def add_release(record: Record, jobs: list[Row], now_ns: int, description: str = "") -> None:
    """Append a release unless it equals the last one. The last good release is never dropped."""
    entries = {job["ID"]: JobRelease(job["JobModifyIndex"], digest(job)) for job in jobs}
    last = record.releases[-1] if record.releases else Release(0, 0, "", "", {})
    images = _record_pins(record, jobs)
    if same_jobs(last.jobs, entries):
        last.images = images
        return
    parts = {
        "added": sorted(entries.keys() - last.jobs.keys()),
        "changed": _changed(last.jobs, entries),
        "removed": sorted(last.jobs.keys() - entries.keys()),
    }
    summary = "; ".join(
        f"{verb} {', '.join(ids) if len(ids) <= 4 else f'{len(ids)} jobs'}"
        for verb, ids in parts.items()
        if ids
    )
    record.releases.append(
        Release(last.number + 1, now_ns, SUBMITTED, description or summary, entries, images)
    )
    if len(record.releases) > MAX_RELEASES:
        drop_oldest_release(record)


def abandon_after(record: Record, number: int) -> None:
    """Mark the releases that a rollback to this one leaves behind."""
    for target in (release for release in record.releases if release.number == number):
        for release in record.releases:
            is_later = release.number > number and not same_jobs(release.jobs, target.jobs)
            if is_later and release.status != FAILED:
                release.status = ROLLED_BACK


def _record_pins(record: Record, jobs: list[Row]) -> dict[str, str]:
    """Return the key of each task's pin. Whether the cluster keeps copies follows the newest release."""
    tasks = views(Task, (task for job in jobs for _, task in tasks_of(job)))
    pins = {task.name: pin for task in tasks if (pin := pin_of(task))}
    record.pins |= {
        pin.key: ImagePin(tag=pin.tag, digest=pin.digest, created=pin.created)
        for pin in pins.values()
    }
    if pins:
        no_copy = all(pin.no_copy for pin in pins.values())
        record.pins = {key: replace(pin, no_copy=no_copy) for key, pin in record.pins.items()}
    return {task: pin.key for task, pin in pins.items()}


def _with_plain_pin(task: Row) -> Row:
    """Only a pin's digest belongs to a release. Pinning the image that a release already runs does not start another."""
    meta = dict(task.get("Meta") or {})
    if (pin := decode_pin(meta.pop(PIN_KEY, ""))) is None:
        return task
    return task | {"Meta": (meta or None) if pin.adopted else meta | {PIN_KEY: pin.digest}}


def _changed(old: dict[str, JobRelease], new: dict[str, JobRelease]) -> list[str]:
    return sorted(job_id for job_id in old.keys() & new if old[job_id].digest != new[job_id].digest)


def _scaling_limits(scaling: Row) -> list[Any]:
    return [scaling.get(key) for key in ("Min", "Max", "Enabled", "Policy")]
