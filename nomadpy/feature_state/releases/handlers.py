"""Apply commands for the releases of stacks."""

from msgspec.structs import replace

from nomadpy.feature_state.releases import commands, releases
from nomadpy.feature_state.releases.schema import RELEASES
from nomadpy.fsm.commands import VariableSet
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import jobs, variables


def apply_release_write(tx: Transaction, c: commands.ReleaseWrite) -> object:
    release = c.row.release
    if c.replaces != releases.predecessor_index(tx, release):
        raise ConflictError(f'the release of stack "{release.stack}" has just changed')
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


def apply_releases_delete(tx: Transaction, c: commands.ReleasesDelete) -> None:
    for release_id in c.release_ids:
        tx.delete(RELEASES, release_id)


def _store_record(tx: Transaction, record: VariableSet) -> str:
    """Return a lasting problem, such as a full quota, which must not stop a rollback."""
    try:
        written = variables.store(tx, record.namespace, record.path, record.sealed, cas=record.cas)
    except InvalidRequestError as error:
        return error.message
    if written.get("conflict") == "cas":
        raise ConflictError(f'the variable "{record.path}" has just changed')
    return f'the variable "{record.path}" is locked' if written.get("conflict") else ""
