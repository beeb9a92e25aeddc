"""Keep a cluster's ACL tokens when one of its own snapshots is restored.

Rolling them back would revive deleted tokens, and lock out an operator whose token is newer than the snapshot.
"""

from msgspec.structs import replace

from nomadpy.state import schema
from nomadpy.state.engine.snapshot import Snapshot

SINCE_FORMAT = 16


def keep_tokens(before: Snapshot, restored: Snapshot) -> Snapshot:
    """Return `restored` with the tokens of `before`. Another cluster's snapshot brings its own, as on new servers."""
    running, saved = before.cluster_metadata(), restored.cluster_metadata()
    if running is None or saved is None or running.cluster_id != saved.cluster_id:
        return restored
    if running.log_format < SINCE_FORMAT:
        return restored
    # A snapshot from before the bootstrap would otherwise let anyone bootstrap again.
    cluster = restored.tables[schema.CLUSTER.name].writer()
    cluster.put(schema.ONLY, replace(saved, acl_bootstrap=running.acl_bootstrap))
    # A token from another region is revoked there only while it is recorded as a copy.
    copies = restored.tables[schema.COPIES.name].writer()
    for key in restored.tables[schema.COPIES.name].keys():  # noqa: SIM118 - not a dict
        if key[0] == schema.ACL_TOKENS.name:
            copies.delete(key)
    for key, source in before.tables[schema.COPIES.name].items():
        if key[0] == schema.ACL_TOKENS.name:
            copies.put(key, source)
    kept = {
        schema.ACL_TOKENS.name: before.tables[schema.ACL_TOKENS.name],
        schema.ONE_TIME_TOKENS.name: before.tables[schema.ONE_TIME_TOKENS.name],
        schema.CLUSTER.name: cluster.commit(),
        schema.COPIES.name: copies.commit(),
    }
    return restored.with_tables(kept)
