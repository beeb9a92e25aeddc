"""Check CSI volumes against quotas before a plugin provisions them.

Rejecting a volume when the log is applied would orphan its storage. Instead, the leader handles one request per quota at a time.
"""

import asyncio
import contextlib
from collections import defaultdict

from nomadpy.models.csi.volume import CSIVolume, StoredVolume
from nomadpy.models.quotas.limits import limits
from nomadpy.models.quotas.usage import CSI_VOLUMES
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.state.reads import Reads
from nomadpy.state.tables import quotas


class QuotaLocks:
    """One lock for each quota that limits CSI volumes."""

    def __init__(self) -> None:
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    def of(self, reads: Reads, namespace: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Return the lock to hold from `check_quota` until the volume is stored."""
        quota = _limiting_quota(reads, namespace)
        return self._locks[quota] if quota else contextlib.nullcontext()


def check_quota(
    reads: Reads, wanted: CSIVolume, before: StoredVolume | None, *, registering: bool
) -> None:
    """Raise InvalidRequestError if the largest size that the request allows would exceed the quota."""
    quota = _limiting_quota(reads, wanted.namespace)
    if not quota:
        return
    min_bytes, max_bytes = wanted.requested_capacity_min, wanted.requested_capacity_max
    present = before.quota_bytes if before else 0
    if before is not None and min_bytes <= present:
        if not before.capacity and (min_bytes or max_bytes) < present:
            raise InvalidRequestError(
                f'volume "{wanted.id}" counts {present} bytes against quota "{quota}" and cannot shrink: keep its capacity'
            )
        return
    size = max(min_bytes, max_bytes, wanted.capacity if registering else 0)
    if not size:
        raise InvalidRequestError(
            f'volume "{wanted.id}" has no size, but quota "{quota}" limits CSI volumes: set capacity_min'
        )
    quotas.check(reads, wanted.namespace, {CSI_VOLUMES: size - present}, f'volume "{wanted.id}"')


def _limiting_quota(reads: Reads, namespace: str) -> str:
    quota = reads.quota_of(namespace)
    return quota.name if quota and any(limit.name == CSI_VOLUMES for limit in limits(quota)) else ""
