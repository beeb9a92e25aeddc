"""Keep two clusters from backing up to one URL. Functions block, and raise StorageError and ConflictError.

Not every S3 service has conditional writes. A cluster therefore writes its claim and then lists all claims, so that of two
concurrent ones, at least one sees the other and withdraws.
"""

import io

from nomadpy.backups import layout
from nomadpy.backups.s3 import CLUSTER_DIGITS
from nomadpy.models.cluster.backups import Storage
from nomadpy.runtime.errors import ConflictError
from nomadpy.runtime.printable import one_line


def claim(storage: Storage, cluster_id: str, *, has_keys: bool, is_in_use: bool) -> str:
    """Mark the URL as this cluster's, and return a warning or "".

    is_in_use: the cluster already backs up there, so another cluster's objects must not lock it out of its own policy.
    """
    bucket, owners = layout.open_bucket(storage), layout.directory(storage, layout.OWNER)
    # Earlier releases wrote no claim.
    saved = {stored.cluster for stored in bucket.backups(layout.directory(storage, layout.STATE))}
    conflict = ""
    if others := saved - {cluster_id[:CLUSTER_DIGITS]}:
        conflict = f"{storage.url} has the backups of another cluster ({min(others)})"
        if not is_in_use:
            raise ConflictError(f"{conflict}. Choose another prefix, or restore that cluster")
    if saved and not has_keys:
        raise ConflictError(
            f"{storage.url} has backups whose keys this cluster no longer has. Pass their -recovery-file, or choose another prefix"
        )
    own = owners + cluster_id
    bucket.upload(own, io.BytesIO(cluster_id.encode()))
    if rivals := set(bucket.keys(owners)) - {owners, own}:
        conflict = one_line(
            f"another cluster has claimed the destination with {bucket.url(min(rivals))}"
        )
        if not is_in_use:
            bucket.delete([own])
            raise ConflictError(f"{conflict}. Choose another prefix")
    return (
        conflict
        and f"{conflict}. To have one of them start over without its earlier backups, run `nomadpy backup enable -force NEW_URL`"
    )
