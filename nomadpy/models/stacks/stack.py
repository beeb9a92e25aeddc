"""A stack as the servers store it: its name and its numbered releases."""

import msgspec

from nomadpy.models.base import Wire
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.stacks.history import JobRelease, Release, ReleaseList

STACKS_FORMAT = 16
"""The log format from which stacks are a table. Before it, a stack's history is part of the variable with its record."""


class HistoryJob(Wire, frozen=True, kw_only=True):
    """The version of a job that belongs to a release."""

    job_modify_index: int
    digest: str


class HistoryEntry(Wire, frozen=True, kw_only=True):
    """One numbered release: all of the stack's jobs after a deployment, and its status.

    Time is in Unix nanoseconds, and equals the HistoryTime of each attempt at this release. Images has the key in the
    stack's Pins for each pinned task.
    """

    number: int
    time: int
    status: str
    description: str
    jobs: dict[str, HistoryJob]
    images: dict[str, str]


class StoredStack(Wire, frozen=True, kw_only=True):
    """A stack with its latest releases, oldest first, and their images. Only servers write it."""

    namespace: str
    name: str
    releases: tuple[HistoryEntry, ...] = ()
    pins: dict[str, ImagePin] = msgspec.field(default_factory=dict)
    create_index: int = 0
    modify_index: int = 0

    def history(self) -> ReleaseList:
        """Return a copy of the history that can be edited."""
        releases = [
            Release(
                number=entry.number,
                time_ns=entry.time,
                status=entry.status,
                description=entry.description,
                jobs={
                    job_id: JobRelease(job.job_modify_index, job.digest)
                    for job_id, job in entry.jobs.items()
                },
                images=dict(entry.images),
            )
            for entry in self.releases
        ]
        return ReleaseList(releases=releases, pins=dict(self.pins))

    def with_history(self, history: ReleaseList) -> StoredStack:
        """Return the stack with these releases, and only the pins that they use."""
        entries = tuple(
            HistoryEntry(
                number=release.number,
                time=release.time_ns,
                status=release.status,
                description=release.description,
                jobs={
                    job_id: HistoryJob(job_modify_index=job.job_modify_index, digest=job.digest)
                    for job_id, job in release.jobs.items()
                },
                images=dict(release.images),
            )
            for release in history.releases
        )
        used = {key for entry in entries for key in entry.images.values()}
        pins = {key: pin for key, pin in history.pins.items() if key in used}
        return msgspec.structs.replace(self, releases=entries, pins=pins)
