"""The state module of the KV store and its sessions."""

from nomadpy.feature_state.kv import handlers, schema, sessions
from nomadpy.feature_state.kv.restored_sessions import keep_sessions
from nomadpy.state.engine.modules import Hooks, StateModule, handlers_in, tables_in
from nomadpy.state.engine.table import Amounts
from nomadpy.state.reads import Reads


def _usage(reads: Reads, namespace: str) -> Amounts:
    return reads.rows(schema.KV).total(namespace)


def _namespace_refusal(reads: Reads, namespace: str) -> str:
    return "has KV entries in regions" if _usage(reads, namespace) else ""


STATE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(handlers),
    hooks=Hooks(
        followers=(sessions.follow,),
        namespace_refusals=(_namespace_refusal,),
        quota_usage=(_usage,),
        after_restore=(keep_sessions,),
    ),
)
