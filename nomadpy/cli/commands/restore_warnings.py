"""Warnings about what restoring a snapshot means for revocations."""

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError
from nomadpy.provisioning.local.restoring import new_cluster_warning
from nomadpy.state.persistence import archive


def restore_warning(client: Client, contents: archive.Contents) -> str:
    """Return the warning for `operator snapshot restore`, or "". Closes `contents`.

    Call it before the restore, which may replace the ACL tokens.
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
        'it knows the restored root keys, and any ACL token that you have not replaced. Replace them now: see "Revoke a stolen server" on the manual\'s certificates page.'
    )
