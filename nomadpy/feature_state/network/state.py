"""The state module of the cluster network."""

from nomadpy.feature_state.network import alloc_endpoints, handlers, node_subnets, schema
from nomadpy.state.engine.modules import Hooks, StateModule, handlers_in, tables_in

STATE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(handlers),
    hooks=Hooks(
        followers=(alloc_endpoints.follow,),
        on_node_delete=(node_subnets.retire,),
        kept_tables=(node_subnets.restored_tables,),
    ),
)
