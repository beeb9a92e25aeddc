"""Keep a cluster's ACL tokens when one of its own snapshots is restored.

Rolling them back would revive deleted tokens, and lock out an operator whose token is newer than the snapshot.
"""

from msgspec.structs import replace

from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot

SINCE_FORMAT = 16


def keeps_tokens(before: Snapshot, restored: Snapshot) -> bool:
    """Whether a restore keeps the running tokens. Another cluster's snapshot brings its own, as on new servers."""
    running, saved = before.cluster_metadata(), restored.cluster_metadata()
    if running is None or saved is None or running.cluster_id != saved.cluster_id:
        return False
    return running.log_format >= SINCE_FORMAT


def keep_tokens(before: Snapshot, restored: Snapshot) -> Snapshot:
    """Return `restored` with the tokens of `before`, if it keeps them."""
    running, saved = before.cluster_metadata(), restored.cluster_metadata()
    if running is None or saved is None or not keeps_tokens(before, restored):
        return restored
    # A snapshot from before the bootstrap would otherwise let anyone bootstrap again.
    cluster = restored.tables[schema.CLUSTER.name].writer()
    cluster.put(schema.ONLY, replace(saved, acl_bootstrap=running.acl_bootstrap))
    kept = {
        schema.ACL_TOKENS.name: before.tables[schema.ACL_TOKENS.name],
        schema.ONE_TIME_TOKENS.name: before.tables[schema.ONE_TIME_TOKENS.name],
        schema.CLUSTER.name: cluster.commit(),
    }
    return restored.with_tables(kept)
