"""Register a job in a copy of the state, for plans and explanations. Pure."""

from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.codec import encode_entry
from nomadpy.fsm.commands import Entry, JobRegister
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import NomadError, ValidationError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore


def with_job(snapshot: Snapshot, job: Job, *, now_ns: int) -> Snapshot:
    """Return a copy of the state with the job registered."""
    trial = StateStore(snapshot.schema)
    trial.replace(snapshot)
    entry = Entry(
        command=JobRegister(job=job, submission=None, evaluation=None, enforce_index=None),
        now_ns=now_ns,
    )
    result = StateMachine(trial).apply(snapshot.index + 1, encode_entry(entry))
    if isinstance(result, NomadError):
        raise ValidationError(result.message)
    return trial.snapshot()
