"""Decide which of a job's regions are lost, based on their leaders' responses. Pure.

A region is lost when neither this region nor any reachable one has heard from it for the job's
`after` duration. It stays lost until it has responded for the same duration and is running its
own count, so a flapping link does not move counts back and forth. A new leader restarts both
timers and keeps existing failovers in the meantime.
"""

from collections.abc import Mapping

import msgspec

from nomadpy.jobspec.multiregion import taking_over
from nomadpy.models.cluster.regions import CopyKey, CopyState
from nomadpy.models.jobs.job import Job

FRESH_S = 8.0
"""How long a response stays fresh: longer than one query's timeout, and shorter than the minimum
`after`.
"""


class Contact(msgspec.Struct, kw_only=True):
    """The leader's contact history with another region, in monotonic seconds.

    `alive_s` is when it last responded to any region, or was first queried. `answered_s` is
    when it last responded to this one. `steady_s` is when its current streak of responses
    began.
    """

    alive_s: float
    answered_s: float = float("-inf")
    steady_s: float = 0.0
    copies: dict[CopyKey, CopyState] = {}

    def answers(self, now_s: float) -> bool:
        """Whether the region responded recently."""
        return now_s - self.answered_s <= FRESH_S

    def copy(self, key: CopyKey, now_s: float) -> CopyState | None:
        """The recent state of its copy of a job, or None."""
        return self.copies.get(key) if self.answers(now_s) else None


def key_of(job: Job) -> CopyKey:
    """Return the key for querying other regions about a job's rollout."""
    assert job.multiregion is not None
    assert job.multiregion.rollout is not None
    return job.namespace, job.id, job.multiregion.rollout.id


def failed_over(job: Job, contacts: Mapping[str, Contact], now_s: float) -> Job:
    """Return the job with this region's desired counts, or the same object if nothing changes."""
    block = job.multiregion
    if block is None or block.failover is None:
        return job
    after_s, taken_over = block.failover.after / 1e9, block.taken_over
    lost, successors = [], []
    for name in block.names:
        if name == job.region:
            successors.append(name)
            continue
        contact = contacts[name]
        copy = contact.copy(key_of(job), now_s)
        if taken_over is not None and name in taken_over.regions:
            has_recovered = (
                copy is not None and copy.complete and now_s - contact.steady_s >= after_s
            )
        else:
            has_recovered = now_s - contact.alive_s < after_s
        if not has_recovered:
            lost.append(name)
        elif copy.active if copy else (taken_over is None or name in taken_over.takers):
            successors.append(name)
    return taking_over(job, lost, successors)
