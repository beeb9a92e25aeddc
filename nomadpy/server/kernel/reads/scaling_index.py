"""Look up scaling policies by ID.

Policies are embedded in jobs, and a table index supports only one key per row, so this index
follows the change feed instead. It is built on first use, because most clusters never query a
policy.
"""

import asyncio
from typing import NamedTuple

import msgspec

from nomadpy.models.autoscaling.scaling import ScalingPolicy
from nomadpy.models.jobs.job import Job, scaling_policies_of
from nomadpy.runtime.event_loop.task_pacing import IN_ONE_STEP
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import LAST_CHARACTER, Table, TableSpec, between, table_of
from nomadpy.state.schema import JOBS, JobKey

_Key = tuple[str, str]
"""The policy ID, then the job's namespace and ID, because dispatched jobs share their parent's policies."""


class OwnedPolicy(NamedTuple):
    """A policy and the job that owns it."""

    job: Job
    policy: ScalingPolicy

    def shown(self) -> ScalingPolicy:
        """The policy with the indexes of its job."""
        return msgspec.structs.replace(
            self.policy, create_index=self.job.create_index, modify_index=self.job.job_modify_index
        )


_SPEC: TableSpec[_Key, OwnedPolicy] = TableSpec(
    "scaling_index", key_type=_Key, row_type=OwnedPolicy
)


class ScalingIndex:
    """Indexes the policies in a store's latest state."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._table: Table[_Key, OwnedPolicy] | None = None
        self._missing: list[JobKey] = []
        store.subscribe(self._changed, [JOBS.name])

    def by_prefix(self, prefix: str) -> Span[OwnedPolicy]:
        """The policies whose ID begins with `prefix`, by ID. Later writes do not change the result."""
        return between(self._built(), (prefix, ""), (prefix + LAST_CHARACTER, ""))

    def by_id(self, policy_id: str) -> Span[OwnedPolicy]:
        """The policy in each job that has it."""
        return between(self._built(), (policy_id, ""), (policy_id, LAST_CHARACTER))

    async def prepare(self) -> None:
        """Build the index incrementally. Otherwise, the first lookup builds it in a single step."""
        while self._table is None or self._missing:
            self._built(IN_ONE_STEP)
            await asyncio.sleep(0)

    def _built(self, max_jobs: int | None = None) -> Table[_Key, OwnedPolicy]:
        """Index up to this many missing jobs (None for all), and return the table."""
        jobs = self._store.snapshot().rows(JOBS)
        if self._table is None:
            self._table, self._missing = table_of(_SPEC), list(jobs.members("scaled", True))
        if self._missing:
            writer = self._table.writer()
            for job_key in self._missing[:max_jobs]:
                for key, row in _rows(jobs.get(job_key)):
                    writer.put(key, row)
            del self._missing[:max_jobs]
            self._table = writer.commit()
        return self._table

    def _changed(self, changes: ChangeSet) -> None:
        if changes.restored:
            self._table = None
        if self._table is None:
            return
        jobs = [change for change in changes.changes if change.table == JOBS.name]
        if not jobs:
            return
        writer = self._table.writer()
        for change in jobs:
            for key, _ in _rows(change.before):
                writer.delete(key)
            for key, row in _rows(change.after):
                writer.put(key, row)
        self._table = writer.commit()


def _rows(job: Job | None) -> list[tuple[_Key, OwnedPolicy]]:
    if job is None:
        return []
    owner = f"{job.namespace}.{job.id}"
    return [((policy.id, owner), OwnedPolicy(job, policy)) for policy in scaling_policies_of(job)]
