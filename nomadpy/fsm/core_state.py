"""The core's state module. The features' are listed in nomadpy/feature_state/registry.py."""

from nomadpy.fsm.handlers import (
    access,
    catalog,
    cluster,
    csi,
    frameworks,
    jobs,
    kv,
    nodes,
    overlay,
    runs,
    scheduling,
    storage,
)
from nomadpy.jobspec.bound_volumes import BOUND_VOLUMES_FORMAT
from nomadpy.models.nodes.volume_replica import DEFAULT_REPLICATION_FORMAT
from nomadpy.state import schema
from nomadpy.state.engine.modules import StateModule, handlers_in, tables_in
from nomadpy.state.tables import future_times, host_volumes, operator

CORE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(
        access,
        catalog,
        cluster,
        csi,
        frameworks,
        jobs,
        kv,
        nodes,
        overlay,
        runs,
        scheduling,
        storage,
    ),
    time_rules=future_times.RULES,
    migrations=(
        (BOUND_VOLUMES_FORMAT, host_volumes.claim_for_running),
        (DEFAULT_REPLICATION_FORMAT, host_volumes.replicate_existing),
        (operator.OVERSUBSCRIPTION_FORMAT, operator.enable_oversubscription),
    ),
)
