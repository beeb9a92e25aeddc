"""Reads and writes for the blobs of run files, and for the results that clients report."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, is_of_run
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_files import (
    MAX_BLOBS,
    RUN_FILES_FORMAT,
    AllocResult,
    ReportedResult,
    RunBlob,
    TaskOutput,
)
from nomadpy.models.nodes.node import supports_run_files
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state.engine.table import LAST_CHARACTER, between
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOC_RESULTS, RUN_BLOBS

_NOTHING = ReportedResult()


def result_of(reads: Reads, alloc_id: str) -> AllocResult:
    """Return what an allocation left behind, which is empty until it has finished."""
    return (reads.rows(ALLOC_RESULTS).get(alloc_id) or _NOTHING).result


def report(tx: Transaction, alloc: Allocation, update: Allocation) -> None:
    """Record the result in the update that ends a batch allocation."""
    if alloc.client_status in CLIENT_TERMINAL or not is_of_run(alloc):
        return
    if tx.log_format() < RUN_FILES_FORMAT:
        return
    result = update.result
    node = tx.node(alloc.node_id)
    if result is None and node is not None and not supports_run_files(node):
        problem = "it is missing, because the node runs a version that stores no results"
        tasks = (TaskOutput(task=name, stdout_problem=problem) for name in update.task_states or ())
        result = AllocResult(tasks=tuple(tasks))
    if result is not None:
        row = tx.rows(ALLOC_RESULTS).get(alloc.id) or _NOTHING
        tx.put(ALLOC_RESULTS, alloc.id, replace(row, result=result))


def check_quota(
    reads: Reads, namespace: str, blobs: Iterable[Blob], limit_bytes: int, *, is_stdout: bool
) -> None:
    """Raise ConflictError unless the blobs fit. Stdout must leave half of the quota, since every batch job has some."""
    rows = reads.rows(RUN_BLOBS)
    new = {blob for blob in blobs if rows.get((namespace, blob.digest)) is None}
    if not new:
        return
    used = rows.total(namespace)
    divisor = 2 if is_stdout else 1
    limit = "the limit for storing stdout" if is_stdout else "the limit"
    advice = "delete finished runs with `nomadpy runs delete` and wait two minutes"
    if used.get("blobs", 0) + len(new) > MAX_BLOBS // divisor:
        raise ConflictError(
            f'namespace "{namespace}" would have more than {MAX_BLOBS // divisor} run files, which is {limit}; {advice}',
            status=413,
        )
    total_bytes = used.get("bytes", 0) + sum(blob.size for blob in new)
    if total_bytes > limit_bytes // divisor:
        raise ConflictError(
            f'the run files of namespace "{namespace}" would use {-(-total_bytes >> 20)} MiB, but {limit} is '
            f"{limit_bytes // divisor >> 20} MiB; {advice}, or raise server.run_files_limit_mb",
            status=413,
        )


def store(
    tx: Transaction, namespace: str, blobs: Collection[Blob], nodes: Collection[str], alloc_id: str
) -> None:
    """Record the nodes that have just verified these blobs. Raises InvalidRequestError."""
    if tx.namespace(namespace) is None:
        raise InvalidRequestError(f'namespace "{namespace}" does not exist')
    for blob in blobs:
        key = (namespace, blob.digest)
        before = tx.rows(RUN_BLOBS).get(key)
        row = RunBlob(
            namespace=namespace,
            digest=blob.digest,
            size=before.size if before else blob.size,
            nodes=tuple(sorted({*nodes, *(before.nodes if before else ())})),
            store_index=tx.index,
        )
        tx.put(RUN_BLOBS, key, row)
    if alloc_id and tx.alloc(alloc_id) is not None:
        reported = tx.rows(ALLOC_RESULTS).get(alloc_id) or _NOTHING
        digests = dict.fromkeys((*reported.digests, *(blob.digest for blob in blobs)))
        tx.put(ALLOC_RESULTS, alloc_id, replace(reported, digests=tuple(digests)))


def move(tx: Transaction, namespace: str, digests: Iterable[str], nodes: Collection[str]) -> None:
    """Replace the nodes of the blobs that still exist."""
    for digest in digests:
        if row := tx.rows(RUN_BLOBS).get((namespace, digest)):
            tx.put(RUN_BLOBS, (namespace, digest), replace(row, nodes=tuple(sorted(nodes))))


def delete(tx: Transaction, keys: Iterable[tuple[str, str]], unused_index: int) -> None:
    """Delete blobs, except those that were uploaded again after `unused_index`."""
    for key in keys:
        row = tx.rows(RUN_BLOBS).get(key)
        if row is not None and row.store_index <= unused_index:
            tx.delete(RUN_BLOBS, key)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's blobs."""
    for row in list(between(tx.rows(RUN_BLOBS), (namespace, ""), (namespace, LAST_CHARACTER))):
        tx.delete(RUN_BLOBS, (namespace, row.digest))
