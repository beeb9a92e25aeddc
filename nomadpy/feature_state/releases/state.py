"""The state module of stacks and their releases."""

from collections.abc import Iterator

from nomadpy.feature_state.releases import handlers, releases, schema
from nomadpy.feature_state.releases.release_trials import Trials
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.modules import Hooks, InstanceGate, StateModule, handlers_in, tables_in
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.future_times import all_of, events, period, within


def _instances_of_trials(tx: Transaction, change: Change) -> Iterator[ServiceRegistration]:
    """Yield the registrations that a change to a release can affect. A new release also ends its predecessor's trials."""
    release = (change.after or change.before).release
    rows = (change.before, *releases.of_stack(tx, release.namespace, release.stack)[:2])
    for job_id in sorted({job_id for row in rows if row for job_id in row.trials}):
        yield from tx.services_by_job(release.namespace, job_id)


STATE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(handlers),
    time_rules={
        schema.RELEASES: within(
            "release", all_of(period("modify_time", "watch_until"), events("submit_time"))
        ),
    },
    hooks=Hooks(instance_gates=(InstanceGate(schema.RELEASES, _instances_of_trials, Trials),)),
)
