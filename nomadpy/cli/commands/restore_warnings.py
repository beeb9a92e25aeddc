"""Warnings about what restoring a snapshot means for revocations."""

from __future__ import annotations

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.persistence import archive
from nomadpy.state.tables.trust import revocations


def new_cluster_warning(state: Snapshot, created: str) -> str:
    """Return the warning for a restore into a new cluster. created: when the snapshot was saved."""
    known = [
        " ".join(filter(None, ("\n ", entry.kind, entry.name, entry.id)))
        for entry in revocations(state)
    ]
    contents = f"only these revocations:{''.join(known)}" if known else "no revocations."
    return (
        f"Warning: The snapshot was saved at {created} and contains {contents}\n"
        "If you revoked a node or certificate after that, revoke it again now with `nomadpy node revoke` or "
        "`nomadpy cluster revoke`. If the CA was rotated since then, every agent has to rejoin."
    )


def restore_warning(client: Client, contents: archive.Contents) -> str:
    """Return the warning for `operator snapshot restore`, or "". Closes `contents`.

    Call it before the restore, which replaces the ACL tokens.
    """
    meta = contents.meta
    with contents.state:
        try:
            servers = client.get("/v1/operator/raft/configuration")["Servers"]
            if {server["ID"] for server in servers}.isdisjoint(
                server.id for server in meta.servers
            ):
                return new_cluster_warning(archive.state_of(contents), meta.created)
            revoked = client.get("/v1/cluster/revocations")
        except ApiError:
            # An older release has no revocations, and any other error stops the restore too.
            return ""
    names = [
        entry["Name"]
        for entry in revoked
        if entry["Kind"] == "server" and entry["CreateIndex"] > meta.index
    ]
    if not names:
        return ""
    return (
        f"Warning: The snapshot is from before server {', '.join(names)} was revoked. The server stays revoked, but "
        'it knows the restored ACL tokens and root keys. Replace them now: see "Revoke a stolen server" on the manual\'s certificates page.'
    )
