"""Warnings about what restoring a snapshot means for revocations."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nomadpy.cli.client import Client
from nomadpy.cli.errors import ApiError

if TYPE_CHECKING:
    from nomadpy.state.snapshot import Snapshot


def new_cluster_warning(state: Snapshot, created: str) -> str:
    """Return the warning for a restore into a new cluster. created: when the snapshot was saved."""
    from nomadpy.state.trust import revocations

    known = [f"\n  {one.kind} {one.name} {one.id}" for one in revocations(state)]
    contents = f"only these revocations:{''.join(known)}" if known else "no revocations."
    return (
        f"Warning: The snapshot was saved at {created} and contains {contents}\n"
        "Any node or certificate that was revoked after that is trusted again. Repeat those revocations now with "
        "`nomadpy node revoke` or `nomadpy cluster revoke`."
    )


def running_cluster_warning(client: Client, snapshot_index: int) -> str:
    """Return a warning if the snapshot predates a server revocation, or "". Call it before the tokens are replaced."""
    try:
        found = client.get("/v1/cluster/revocations")
    except ApiError:
        # An older release has no revocations, and any other error stops the restore too.
        return ""
    names = [
        one["Name"]
        for one in found
        if one["Kind"] == "server" and one["CreateIndex"] > snapshot_index
    ]
    if not names:
        return ""
    return (
        f"Warning: The snapshot is from before server {', '.join(names)} was revoked. The server stays revoked, but "
        'the restored ACL tokens and root keys are ones that it knows. Replace them now: see "Revoke a stolen server" '
        "in the manual."
    )
