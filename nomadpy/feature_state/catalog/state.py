"""The state module of Consul's catalog."""

from nomadpy.feature_state.catalog import handlers, schema, upkeep
from nomadpy.state.engine.modules import Hooks, StateModule, handlers_in, tables_in

STATE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(handlers),
    hooks=Hooks(followers=(upkeep.follow,)),
)
