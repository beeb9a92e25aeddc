"""Write a release's step to the log: in one entry or, if its jobs are large, in parts that one last entry applies."""

import contextlib
from collections.abc import Iterator, Sequence

import msgspec
from msgspec.structs import replace

from nomadpy.feature_state.releases import releases
from nomadpy.feature_state.releases.commands import ReleaseStage, ReleaseUnstage, ReleaseWrite
from nomadpy.feature_state.releases.schema import RELEASE_PARTS
from nomadpy.fsm.commands import Applied, JobRegister, VariableSet
from nomadpy.models.stacks.parts import PARTS_FORMAT, JobStart, ReleasePart
from nomadpy.models.stacks.release import StagedJob
from nomadpy.models.stacks.stack import StoredStack
from nomadpy.runtime.errors import NomadError
from nomadpy.server.applications.releases.record import HistoryWrite
from nomadpy.server.applications.releases.steps import Step
from nomadpy.server.kernel.core import Core
from nomadpy.server.workloads.evaluations import new_evaluations
from nomadpy.state.engine.snapshot import Snapshot

PART_BYTES = 1 << 20
"""A larger entry delays the heartbeats and the other writes that follow it."""


async def propose_step(
    core: Core, state: Snapshot, step: Step, history: HistoryWrite | None, request_id: str = ""
) -> Applied:
    """Apply a step atomically. Raises ConflictError if the release, or a job that it starts, has changed since `state`."""
    command = ReleaseWrite(
        row=step.row,
        replaces=releases.predecessor_index(state, step.row.release),
        registrations=[_registration(core, state, staged) for staged in step.starts],
        withdrawn=[(job.id, job.version) for job in step.withdrawn],
        record=history if isinstance(history, VariableSet) else None,
        stack=history if isinstance(history, StoredStack) else None,
    )
    jobs = [*map(_start, command.registrations), *step.row.staged.values()]
    batches = list(_batches(jobs)) if state.log_format() >= PARTS_FORMAT else []
    if len(batches) <= 1:
        return await core.propose(command, request_id=request_id)
    write_id = core.entropy.uuid()
    try:
        for number, batch in enumerate(batches):
            part = ReleasePart(
                write_id=write_id,
                number=number,
                starts=tuple(job for job in batch if isinstance(job, JobStart)),
                waiting=tuple(job for job in batch if isinstance(job, StagedJob)),
            )
            await core.propose(ReleaseStage(part=part))
        last = replace(
            command,
            row=replace(step.row, staged={}),
            registrations=[],
            parts=(write_id, len(batches)),
        )
        return await core.propose(last, request_id=request_id)
    finally:
        # Parts remain after a rejection, and after a retry of a request that had already been applied.
        if core.snapshot().rows(RELEASE_PARTS).count("write", write_id):
            with contextlib.suppress(NomadError):  # The next leader deletes them.
                await core.propose(ReleaseUnstage(write_ids=[write_id]))


def _batches[Item](items: Sequence[Item]) -> Iterator[list[Item]]:
    """Yield the items in order, in lists of at most PART_BYTES. A larger item is alone in its list."""
    batch: list[Item] = []
    batch_bytes = 0
    for item in items:
        item_bytes = len(msgspec.msgpack.encode(item))
        if batch and batch_bytes + item_bytes > PART_BYTES:
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(item)
        batch_bytes += item_bytes
    if batch:
        yield batch


def _start(registration: JobRegister) -> JobStart:
    return JobStart(
        staged=StagedJob(job=registration.job, submission=registration.submission),
        evaluation=registration.evaluation,
        enforce_index=registration.enforce_index,
    )


def _registration(core: Core, state: Snapshot, staged: StagedJob) -> JobRegister:
    job = staged.job
    current = state.job(job.namespace, job.id)
    evaluation = None
    if new_evaluations.is_schedulable(job):
        trigger = "job-deregister" if job.stop else "job-register"
        evaluation = new_evaluations.for_job(
            job, trigger, entropy=core.entropy, now_ns=core.clock.now_ns()
        )
    return JobRegister(
        job=job,
        submission=staged.submission,
        evaluation=evaluation,
        enforce_index=current.job_modify_index if current else 0,
    )
