"""Decide which retained logs to delete. Pure."""

from collections import deque
from collections.abc import Iterable

import msgspec

from nomadpy.agent.task_logs.sources import Source

MIN_CHARGE_BYTES = 32 * 1024
"""Every archive counts as at least this much, so the size limit also bounds inodes and the agent's memory."""


class Retained(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One archive. See archive.Manifest for the times."""

    source: Source
    retained_ns: int
    first_ns: int
    last_ns: int
    disk_bytes: int

    @property
    def charge(self) -> int:
        """How much of the size limit it uses."""
        return max(self.disk_bytes, MIN_CHARGE_BYTES)


def choose(retained: Iterable[Retained], *, expired_ns: int, max_bytes: int) -> list[Retained]:
    """Return the archives retained before `expired_ns`, and enough others to fit the rest into `max_bytes`.

    retained: oldest first. Space is taken from the namespace that uses the most, and within it from the job that uses
    the most. No tenant therefore loses logs to a neighbor while using less than an equal share.
    """
    chosen = []
    queues: dict[str, dict[str, deque[Retained]]] = {}
    used: dict[str, dict[str, int]] = {}
    for archive in retained:
        if archive.retained_ns < expired_ns:
            chosen.append(archive)
            continue
        namespace, job = archive.source.namespace, archive.source.parent_id or archive.source.job_id
        queues.setdefault(namespace, {}).setdefault(job, deque()).append(archive)
        jobs = used.setdefault(namespace, {})
        jobs[job] = jobs.get(job, 0) + archive.charge
    totals = {namespace: sum(jobs.values()) for namespace, jobs in used.items()}
    excess = sum(totals.values()) - max(max_bytes, 0)
    while excess > 0:
        namespace = max(totals, key=totals.__getitem__)
        job = max(used[namespace], key=used[namespace].__getitem__)
        oldest = queues[namespace][job].popleft()
        chosen.append(oldest)
        used[namespace][job] -= oldest.charge
        totals[namespace] -= oldest.charge
        excess -= oldest.charge
    return chosen
