"""The state module of volume operations and replicas."""

from nomadpy.feature_state.volume_operations import handlers, volume_replicas
from nomadpy.models.nodes.volume_replica import DEFAULT_REPLICATION_FORMAT
from nomadpy.state.engine.modules import Hooks, StateModule, handlers_in

STATE = StateModule(
    tables=(volume_replicas.VOLUME_REPLICAS,),
    handlers=handlers_in(handlers),
    migrations=((DEFAULT_REPLICATION_FORMAT, volume_replicas.replicate_existing),),
    hooks=Hooks(on_volume_delete=(volume_replicas.retire_all,)),
)
