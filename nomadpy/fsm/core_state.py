"""The core's state module. The features' are listed in nomadpy/feature_state/registry.py."""

from nomadpy.fsm.handlers import access, cluster, jobs, nodes, runs, scheduling, storage
from nomadpy.jobspec.bound_volumes import BOUND_VOLUMES_FORMAT
from nomadpy.state import schema
from nomadpy.state.engine.modules import StateModule, handlers_in, tables_in
from nomadpy.state.tables import future_times, host_volumes, operator

CORE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(access, cluster, jobs, nodes, runs, scheduling, storage),
    time_rules=future_times.RULES,
    migrations=(
        (BOUND_VOLUMES_FORMAT, host_volumes.claim_for_running),
        (operator.OVERSUBSCRIPTION_FORMAT, operator.enable_oversubscription),
    ),
)
