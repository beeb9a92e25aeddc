"""Keep `csi_plugin` blocks inactive if nobody checked their submitter for `csi-register-plugin`.

Versions before log format 10 accepted the block from anyone and ignored it. When state from an earlier format enters
format 11, by finalization or by a restore, those blocks are marked `ignored`. The mark follows the job through scaling,
reverts and dispatches, and only a new submission removes it. Until then, the same rule is evaluated on demand.
"""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from nomadpy.models.csi.plugin import HEALTHY_EVENT, plugin_blocks, plugin_health
from nomadpy.models.csi.volume import SINCE_FORMAT
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import TaskCSIPluginConfig
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import Table, TableSpec, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ACL_TOKENS, ALLOCS, CLUSTER, JOB_VERSIONS, JOBS

MARK_FORMAT = 11


def is_unchecked(reads: Reads, job: Job) -> bool:
    """Whether a job that cannot be marked yet may predate the capability, and has never been an active plugin."""
    if reads.log_format() >= MARK_FORMAT or not len(reads.rows(ACL_TOKENS)):
        return False
    if reads.log_format() >= SINCE_FORMAT:
        # Raising the format wrote this table, so every later submission was checked.
        checked_since = reads.table_index(CLUSTER.name)
        family = (
            v for name in (job.id, job.parent_id) for v in reads.job_versions(job.namespace, name)
        )
        if not any(v.job_modify_index < checked_since and any(plugin_blocks(v)) for v in family):
            return False
    return not _was_active(reads, job)


def mark(tx: Transaction) -> None:
    """Mark the unchecked blocks. Call it before raising the format."""
    for spec, key, row in list(_marked_rows(tx)):
        tx.put(spec, key, replace(row, modify_index=tx.index))


def restored_tables(before: Snapshot, found: Snapshot) -> dict[str, Table[Any, Any]]:
    """Return the tables that change when a snapshot of an earlier format is restored."""
    if not found.log_format() < MARK_FORMAT <= before.log_format():
        return {}
    writers = {spec.name: found.tables[spec.name].writer() for spec in (JOBS, JOB_VERSIONS, ALLOCS)}
    for spec, key, row in _marked_rows(found):
        writers[spec.name].put(key, row)
    return {name: writer.commit() for name, writer in writers.items()}


def _was_active(reads: Reads, job: Job) -> bool:
    for alloc in reads.allocs_by_job(job.namespace, job.id):
        reported = (alloc_id for _, alloc_id, _ in plugin_health(reads.node(alloc.node_id)))
        events = (e.type for task in (alloc.task_states or {}).values() for e in task.events or ())
        if alloc.id in reported or HEALTHY_EVENT in events:
            return True
    return any(_volumes_depend_on(reads, job, block) for _, block in plugin_blocks(job))


def _volumes_depend_on(reads: Reads, job: Job, block: TaskCSIPluginConfig) -> bool:
    """Whether the plugin has volumes, and no other job fills the block's role."""
    if all(v.plugin_namespace != job.namespace for v in reads.csi_volumes_by_plugin(block.id)):
        return False
    return all(
        {block.type, other.type} == {"controller", "node"}
        for peer in reads.csi_plugin_jobs()
        for _, other in plugin_blocks(peer)
        if peer.namespace == job.namespace and peer.id != job.id and other.id == block.id
    )


def _marked_rows(reads: Reads) -> Iterator[tuple[TableSpec[Any, Any], Any, Any]]:
    keys = {(v.namespace, v.id) for v in values(reads.rows(JOB_VERSIONS)) if any(plugin_blocks(v))}
    for key in sorted(keys):
        job = reads.job(*key)
        if job is None or not is_unchecked(reads, job):
            continue
        yield JOBS, key, _marked(job)
        for version in reads.job_versions(*key):
            yield JOB_VERSIONS, (*key, version.version), _marked(version)
        for alloc in reads.allocs_by_job(*key):
            if alloc.job is not None:
                yield ALLOCS, alloc.id, replace(alloc, job=_marked(alloc.job))


def _marked(job: Job) -> Job:
    groups = [
        replace(group, tasks=[_marked_task(task) for task in group.tasks or ()])
        for group in job.task_groups or ()
    ]
    return replace(job, task_groups=groups)


def _marked_task(task: Task) -> Task:
    block = task.csi_plugin_config
    return task if block is None else replace(task, csi_plugin_config=replace(block, ignored=True))
