"""The quota limits that servers of log format 10 would drop."""

from __future__ import annotations

from msgspec.structs import replace

from nomadpy.models.quotas.quota import QuotaLimit, QuotaSpec

NEWER_LIMITS_FORMAT = 11


def for_log_format(quota: QuotaSpec, log_format: int) -> QuotaSpec:
    """Return the quota without the limits that the log format cannot store."""
    if log_format >= NEWER_LIMITS_FORMAT or not quota.limits:
        return quota
    return replace(quota, limits=[_without_newer(limit) for limit in quota.limits])


def _without_newer(limit: QuotaLimit) -> QuotaLimit:
    allowed = limit.region_limit
    if allowed is None:
        return limit
    storage = allowed.storage and replace(allowed.storage, csi_volumes_mb=0)
    allowed = replace(allowed, storage=storage, external_services=0, host_names=0)
    return replace(limit, region_limit=allowed)
