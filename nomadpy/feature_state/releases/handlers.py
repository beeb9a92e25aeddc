"""Apply commands for the releases of stacks."""

from msgspec.structs import replace

from nomadpy.feature_state.releases import commands, releases, stacks
from nomadpy.feature_state.releases.schema import RELEASE_PARTS, RELEASES
from nomadpy.fsm.commands import VariableSet
from nomadpy.fsm.commands.jobs import JobRegister
from nomadpy.models.stacks.parts import ReleasePart
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import jobs, variables


def apply_release_write(tx: Transaction, c: commands.ReleaseWrite) -> object:
    release = c.row.release
    if c.replaces != releases.predecessor_index(tx, release):
        raise ConflictError(f'the release of stack "{release.stack}" has just changed')
    if c.parts:
        c = _with_parts(tx, c, *c.parts)
    if c.stack:
        stacks.put(tx, c.stack)
    for job_id, version in c.withdrawn:
        if tx.job_version(release.namespace, job_id, version):
            jobs.set_stability(tx, release.namespace, job_id, version, stable=False)
    steps = {step.job_id: step for step in release.steps}
    for write in c.registrations:
        job = jobs.register(
            tx,
            write.job,
            submission=write.submission,
            evaluation=write.evaluation,
            enforce_index=write.enforce_index,
        )
        steps[job.id] = replace(
            steps[job.id],
            index=tx.index,
            job_modify_index=job.job_modify_index,
            eval_id=write.evaluation.id if write.evaluation else "",
        )
    release = release.with_steps(tuple(steps.values()))
    if c.record and (problem := _store_record(tx, c.record)):
        note = f"The stack's history is incomplete: {problem}."
        release = replace(release, notes=tuple(dict.fromkeys([*release.notes, note])))
    releases.put(tx, replace(c.row, release=release))
    return release.id


def apply_release_observe(tx: Transaction, c: commands.ReleaseObserve) -> None:
    releases.observe(tx, c.release_id, c.observation)


def apply_releases_delete(tx: Transaction, c: commands.ReleasesDelete) -> None:
    for release_id in c.release_ids:
        tx.delete(RELEASES, release_id)


def apply_release_stage(tx: Transaction, c: commands.ReleaseStage) -> None:
    tx.put(RELEASE_PARTS, (c.part.write_id, c.part.number), c.part)


def apply_release_unstage(tx: Transaction, c: commands.ReleaseUnstage) -> None:
    for write_id in c.write_ids:
        _take_parts(tx, write_id)


def apply_stack_migrate(tx: Transaction, c: commands.StackMigrate) -> None:
    if c.stack:
        stacks.put(tx, c.stack)
    # If the variable is locked, it keeps a stale copy. Nothing reads that once the row exists.
    _store_record(tx, c.record)


def apply_stack_delete(tx: Transaction, c: commands.StackDelete) -> None:
    stacks.delete(tx, c.namespace, c.name)


def _take_parts(tx: Transaction, write_id: str) -> list[ReleasePart]:
    parts = sorted(select(tx.rows(RELEASE_PARTS), "write", write_id), key=lambda part: part.number)
    for part in parts:
        tx.delete(RELEASE_PARTS, (write_id, part.number))
    return parts


def _with_parts(
    tx: Transaction, c: commands.ReleaseWrite, write_id: str, count: int
) -> commands.ReleaseWrite:
    parts = _take_parts(tx, write_id)
    if len(parts) != count:
        raise ConflictError(f'the release of stack "{c.row.release.stack}" has lost a part')
    registrations = [
        JobRegister(
            job=start.staged.job,
            submission=start.staged.submission,
            evaluation=start.evaluation,
            enforce_index=start.enforce_index,
        )
        for part in parts
        for start in part.starts
    ]
    staged = {waiting.job.id: waiting for part in parts for waiting in part.waiting}
    return replace(c, row=replace(c.row, staged=staged), registrations=registrations)


def _store_record(tx: Transaction, record: VariableSet) -> str:
    """Return a lasting problem, such as a full quota, which must not stop a rollback."""
    try:
        written = variables.store(tx, record.namespace, record.path, record.sealed, cas=record.cas)
    except InvalidRequestError as error:
        return error.message
    if written.get("conflict") == "cas":
        raise ConflictError(f'the variable "{record.path}" has just changed')
    return f'the variable "{record.path}" is locked' if written.get("conflict") else ""
