"""Reads and writes for the blobs of run files, and for the results that clients report."""

import itertools
import math
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from nomadpy.models.allocations.allocation import Allocation, is_of_run
from nomadpy.models.allocations.task_failure import memory_problem
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run import SUCCEEDED, Run
from nomadpy.models.jobs.run_files import (
    MAX_BLOBS,
    RESULT_PROBLEMS_FORMAT,
    RUN_FILES_FORMAT,
    STDOUT_ACCOUNT,
    AllocResult,
    ReportedResult,
    RunBlob,
    RunFile,
    TaskOutput,
    job_account,
)
from nomadpy.models.jobs.workers import workers_of
from nomadpy.models.nodes.node import supports_run_files
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import ConflictError, DefiniteError, InvalidRequestError
from nomadpy.state.engine.table import LAST_CHARACTER, Amounts, between, ordered
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOC_RESULTS, RUN_BLOBS, RUNS, JobKey, RunPhase
from nomadpy.state.tables.run_limits import RETRY_AFTER_S

_NOTHING = ReportedResult()
_SHARE_RATIO = 4
"""A job can use this many times what it leaves free. Alone, it gets 80% of the quota, and the next job 80% of the rest.

This is the dynamic threshold that switches use for shared packet buffers. It needs no count of the jobs that may come.
"""
_ADVICE = "delete finished runs with `nomadpy runs delete` and wait two minutes"
_SAMPLED_RESULTS = 20
_SEARCHED_RESULTS = 200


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
    if tx.log_format() >= RESULT_PROBLEMS_FORMAT:
        result = _with_memory_problems(result, update)
    elif result is not None and result.output_problems:
        result = replace(result, output_problems=())
    if result is not None:
        row = tx.rows(ALLOC_RESULTS).get(alloc.id) or _NOTHING
        tx.put(ALLOC_RESULTS, alloc.id, replace(row, result=result))


def _with_memory_problems(result: AllocResult | None, update: Allocation) -> AllocResult | None:
    for name, state in sorted((update.task_states or {}).items()):
        if problem := memory_problem(state):
            result = result or AllocResult()
            tasks = {output.task: output for output in result.tasks}
            tasks[name] = replace(tasks.get(name) or TaskOutput(task=name), memory_problem=problem)
            result = replace(result, tasks=tuple(tasks.values()))
    return result


def room(
    reads: Reads, namespace: str, limit_bytes: int, *, is_stdout: bool, owner: str
) -> tuple[int, int]:
    """Return how many more bytes and blobs a job can store. owner: "" before log format 15."""
    used = reads.rows(RUN_BLOBS).total(namespace)
    return (
        _room(used, "bytes", limit_bytes, is_stdout=is_stdout, owner=owner),
        _room(used, "blobs", MAX_BLOBS, is_stdout=is_stdout, owner=owner),
    )


def _room(used: Amounts, unit: str, limit: int, *, is_stdout: bool, owner: str) -> int:
    free = limit - used.get(unit, 0)
    if is_stdout:
        # Every batch job has some stdout, so it must leave half of the quota for the files that callers asked for.
        account = STDOUT_ACCOUNT if owner else ""
        free = min(free, limit // 2 - used.get(account + unit, 0))
    if not owner:
        return max(free, 0)
    owned = used.get(job_account(owner) + unit, 0)
    return max((_SHARE_RATIO * free - owned) // (_SHARE_RATIO + 1), 0)


def runs_that_fit(reads: Reads, job: JobKey, limit_bytes: int) -> float:
    """Estimate how many more of a job's runs can store their files, from its last successes."""
    namespace, job_id = job
    used = reads.rows(RUN_BLOBS).total(namespace)
    owned_blobs = used.get(job_account(job_id) + "blobs", 0)
    if not owned_blobs:
        return math.inf
    finished = (*job, RunPhase.FINISHED)
    results = ordered(reads.rows(RUNS), RUNS, "turn").between(finished, (*finished, math.inf))
    newest = itertools.islice(results.rows(falling=True), _SEARCHED_RESULTS)
    successes = (row.run for row in newest if row.run.state == SUCCEEDED)
    sample = list(itertools.islice(successes, _SAMPLED_RESULTS))
    if not sample:
        # All that is known is the size of an average file.
        owned_bytes = used.get(job_account(job_id) + "bytes", 0)
        is_stdout = used.get(STDOUT_ACCOUNT + "bytes", 0) >= owned_bytes and _has_workers(
            reads, job
        )
        room_bytes, room_blobs = room(
            reads, namespace, limit_bytes, is_stdout=is_stdout, owner=job_id
        )
        return math.inf if room_blobs and room_bytes >= owned_bytes / owned_blobs else 0
    fitting = math.inf
    for is_stdout in (False, True):
        stored = [files for run in sample if (files := _stored_files(run, is_stdout=is_stdout))]
        # Identical contents are stored once.
        if sizes := {file.digest: file.size for files in stored for file in files}:
            room_bytes, room_blobs = room(
                reads, namespace, limit_bytes, is_stdout=is_stdout, owner=job_id
            )
            samples_that_fit = min(room_bytes / sum(sizes.values()), room_blobs / len(sizes))
            fitting = min(fitting, samples_that_fit * len(stored))
    return fitting


def _has_workers(reads: Reads, job: JobKey) -> bool:
    return workers_of(reads.job(*job)) is not None


def _stored_files(run: Run, *, is_stdout: bool) -> list[RunFile]:
    """Only a warm run fails if its stdout cannot be stored. Other runs also have it in their logs."""
    if not is_stdout:
        return [file for instance in run.instances for file in instance.outputs if file.size]
    tasks = (task for instance in run.instances for task in instance.tasks)
    return [] if run.run_job_id else [task.stdout_file for task in tasks if task.stdout_file]


def check_room_for_run(reads: Reads, job: JobKey, limit_bytes: int) -> None:
    """Reject a run whose files would probably not fit, with status 429 if other runs need the room, or else 413."""
    fitting = runs_that_fit(reads, job, limit_bytes)
    if fitting < 1:
        raise ConflictError(no_room_text(job), status=413, subcode="files-full")
    phases = (RunPhase.QUEUED, RunPhase.RUNNING)
    if fitting < math.inf and fitting < 1 + sum(
        reads.rows(RUNS).count("phase", (*job, phase)) for phase in phases
    ):
        message = f"{no_room_text(job)}, or try again when its other runs have finished"
        raise DefiniteError(message, status=429, subcode="files-full", retry_after_s=RETRY_AFTER_S)


def no_room_text(job: JobKey) -> str:
    """Return why a run is not executed, and what to do."""
    namespace, job_id = job
    return (
        f'job "{job_id}" has no room for the files of another run in its share of namespace "{namespace}"; '
        f"delete older results with `nomadpy runs delete -older-than 24h {job_id}` and wait two minutes"
    )


def check_quota(
    reads: Reads,
    namespace: str,
    blobs: Iterable[Blob],
    limit_bytes: int,
    *,
    is_stdout: bool,
    owner: str = "",
) -> None:
    """Raise ConflictError unless the blobs fit in the owner's share of the namespace's quota."""
    rows = reads.rows(RUN_BLOBS)
    new = {blob for blob in blobs if rows.get((namespace, blob.digest)) is None}
    if not new:
        return
    used = rows.total(namespace)
    if not owner:
        _check_namespace(used, namespace, new, limit_bytes, is_stdout=is_stdout)
        return
    room_bytes, room_blobs = room(reads, namespace, limit_bytes, is_stdout=is_stdout, owner=owner)
    new_bytes = sum(blob.size for blob in new)
    purpose = " for storing stdout" if is_stdout else ""
    subject = f'job "{owner}" would exceed its share of namespace "{namespace}"{purpose}'
    account = job_account(owner)
    if len(new) > room_blobs:
        raise ConflictError(
            f"{subject}: it has {used.get(account + 'blobs', 0)} of at most {MAX_BLOBS} run files, and room for "
            f"{room_blobs} more, but needs {len(new)}; {_ADVICE}",
            status=413,
        )
    if new_bytes > room_bytes:
        raise ConflictError(
            f"{subject}: its run files use {used.get(account + 'bytes', 0) >> 20} of {limit_bytes >> 20} MiB, and it has "
            f"room for {room_bytes >> 20} MiB more, but needs {-(-new_bytes >> 20)} MiB; {_ADVICE}, or raise "
            "server.run_files_limit_mb",
            status=413,
        )


def _check_namespace(
    used: Amounts, namespace: str, new: Collection[Blob], limit_bytes: int, *, is_stdout: bool
) -> None:
    """The rule before log format 15: jobs have no shares, and stdout is stored only while half of the quota is free."""
    divisor = 2 if is_stdout else 1
    limit = "the limit for storing stdout" if is_stdout else "the limit"
    if used.get("blobs", 0) + len(new) > MAX_BLOBS // divisor:
        raise ConflictError(
            f'namespace "{namespace}" would have more than {MAX_BLOBS // divisor} run files, which is {limit}; {_ADVICE}',
            status=413,
        )
    total_bytes = used.get("bytes", 0) + sum(blob.size for blob in new)
    if total_bytes > limit_bytes // divisor:
        raise ConflictError(
            f'the run files of namespace "{namespace}" would use {-(-total_bytes >> 20)} MiB, but {limit} is '
            f"{limit_bytes // divisor >> 20} MiB; {_ADVICE}, or raise server.run_files_limit_mb",
            status=413,
        )


def store(
    tx: Transaction,
    namespace: str,
    blobs: Collection[Blob],
    nodes: Collection[str],
    alloc_id: str,
    *,
    is_stdout: bool = False,
    owner: str = "",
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
            owner=before.owner if before else owner,
            is_stdout=before.is_stdout if before else is_stdout and bool(owner),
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


def check_inputs(tx: Transaction, namespace: str, inputs: Iterable[RunFile]) -> None:
    """Raise ConflictError if one of a new run's inputs has been deleted."""
    for file in inputs:
        if file.size and tx.rows(RUN_BLOBS).get((namespace, file.digest)) is None:
            raise ConflictError(
                f"the input {file.name!r} is no longer stored; start a new run with it"
            )
