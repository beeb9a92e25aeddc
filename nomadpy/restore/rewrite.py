"""Turn a lost cluster's state into the first state of its replacement. Pure.

This happens before any server loads it, so no server ever knows an old host's address, or has the original's
credentials without the settings in `restore_mode`.
"""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from nomadpy.feature_state.images import IMAGES
from nomadpy.feature_state.kv import sessions
from nomadpy.feature_state.kv.schema import SESSIONS
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, NODE_SUBNETS
from nomadpy.jobspec.data_mounts import unmanaged_data
from nomadpy.jobspec.dependencies import all_dependencies
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.access.acl import Token
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.cluster.settings import REHEARSAL, RESTORE_HOLD, StoredSetting
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import PENDING, host_requests
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.entropy import Entropy
from nomadpy.scheduler.dependencies import Dependencies
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import TableSpec, values
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.tables import acl, evals, host_volumes, nodes
from nomadpy.state.tables.cluster_settings import delete_grants
from nomadpy.state.tables.restore_mode import STOPPED_BY_RESTORE


def for_new_hosts(
    state: Snapshot, *, now_ns: int, entropy: Entropy, rehearsal_ca: RootKey | None = None
) -> Snapshot:
    """Return the state without its nodes, with its jobs on hold, and with a new management token.

    rehearsal_ca: makes it a rehearsal. With its own CA, neither cluster accepts the other's agents.
    """
    store = StateStore(state.schema)
    store.replace(state)
    with store.transaction(state.index + 1, now_ns) as tx:
        for job in live_jobs(state):
            if rehearsal_ca or any(host_data(state, job)):
                stopped = replace(job, stop=True, status_description=STOPPED_BY_RESTORE)
                tx.put(schema.JOBS, (job.namespace, job.id), stopped)
            if new_evaluations.is_schedulable(job):
                evaluation = new_evaluations.for_job(
                    job, "node-update", entropy=entropy, now_ns=now_ns
                )
                evals.upsert(tx, [evaluation])
        _remove_hosts(tx, state)
        _reset_storage(tx)
        _set(tx, RESTORE_HOLD, str(tx.index))
        token = Token(
            accessor_id=entropy.uuid(),
            secret_id=entropy.uuid(),
            type="management",
            name="Cluster restore",
            create_time=now_ns,
        )
        acl.upsert_tokens(tx, [token])
        if rehearsal_ca:
            _set(tx, REHEARSAL, "true")
            delete_grants(tx)  # With one, a task could leave the rehearsal's isolation.
            tx.put(schema.NODE_AUTHORITY, schema.ONLY, rehearsal_ca)
            # CSI volumes are the original's own disks.
            _clear(
                tx,
                schema.TRUST,
                schema.AGENT_CERTIFICATES,
                schema.CSI_VOLUMES,
                schema.CSI_ATTACHMENTS,
            )
    with store.transaction(store.index + 1, now_ns) as tx:
        _restart_in_order(tx, state)
    return store.snapshot()


def _restart_in_order(tx: Transaction, state: Snapshot) -> None:
    """Make services wait for their dependencies again, which the scheduler skips for one that has had an allocation.

    A service that was running without a dependency, such as a stopped one, would wait forever.
    """
    known = Dependencies(state)
    for job in live_jobs(state):
        standings = {known.standing(job, needed).state for _, needed in all_dependencies(job)}
        if job.type in ("service", "system") and standings == {"holds"}:
            evals.delete(tx, [], [alloc.id for alloc in state.allocs_by_job(job.namespace, job.id)])


def live_jobs(state: Reads) -> list[Job]:
    """Return the jobs that were neither stopped nor finished."""
    return [
        job
        for job in state.jobs(None)
        if not job.stop and (job.status != "dead" or job.type == "service")
    ]


def host_data(state: Reads, job: Job) -> Iterator[str]:
    """Yield the places where a job keeps data that no backup covers, and that would be empty on a new host."""
    for group in job.task_groups or ():
        for request in host_requests(group):
            offers = ((node.host_volumes or {}).get(request.source) for node in state.nodes())
            if not request.read_only and any(
                offer and not offer.id and not why_not_data(offer.path, "") for offer in offers
            ):
                yield f'the static volume "{request.source}"'
    yield from unmanaged_data(job)


def _remove_hosts(tx: Transaction, state: Snapshot) -> None:
    for alloc in values(state.rows(schema.ALLOCS)):
        if alloc.client_status not in CLIENT_TERMINAL:
            lost = replace(
                alloc,
                desired_status="stop",
                desired_description="alloc is lost since the cluster was restored on other hosts",
                client_status="lost",
                modify_index=tx.index,
                alloc_modify_index=tx.index,
                modify_time=tx.now_ns,
            )
            tx.put(schema.ALLOCS, alloc.id, lost)
    for session in values(state.rows(SESSIONS)):
        sessions.invalidate(tx, (session.namespace, session.id))
    for node in state.nodes():
        nodes.deregister(tx, [node.id])
    _clear(tx, schema.LEASES, ALLOC_ENDPOINTS, NODE_SUBNETS)


def _reset_storage(tx: Transaction) -> None:
    for volume in list(tx.host_volumes()):
        if volume.deleting or volume.state == PENDING:
            host_volumes.delete(tx, volume.namespace, [volume.id])
        else:
            tx.put(
                schema.HOST_VOLUMES, (volume.namespace, volume.id), replace(volume, operation=None)
            )
    for image in list(values(tx.rows(IMAGES))):
        if image.complete:
            # An image may have been backed up after the snapshot, and nodes only look for those that have a time.
            tx.put(
                IMAGES,
                image.key,
                replace(image, nodes=(), upload_node="", backup_time=image.backup_time or 1),
            )


def _set(tx: Transaction, name: str, value: str) -> None:
    tx.put(schema.CLUSTER_SETTINGS, name, StoredSetting(name=name, value=value))


def _clear(tx: Transaction, *tables: TableSpec[Any, Any]) -> None:
    for table in tables:
        for key in list(tx.rows(table).keys()):
            tx.delete(table, key)
