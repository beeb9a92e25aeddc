"""Quotas and their usage.

A limit of 0 or None is unlimited, and a negative limit allows nothing.
"""

from typing import Any

from nomadpy.models.base import Wire, always
from nomadpy.models.jobs.resources import NUMAResource, RequestedDevice


class QuotaStorage(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Storage limits, in MiB. `csi_volumes_mb` is an extension."""

    variables_mb: int = always(int)
    host_volumes_mb: int = always(int)
    csi_volumes_mb: int = 0


class QuotaResources(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Resource limits. CPU is in MHz, and only the count of each device is used. The fields from `allocations` on are extensions."""

    cpu: int | None = always(lambda: None)
    cores: int | None = always(lambda: None)
    memory_mb: int | None = always(lambda: None)
    memory_max_mb: int | None = always(lambda: None)
    devices: list[RequestedDevice] | None = always(lambda: None)
    numa: NUMAResource | None = always(lambda: None)
    secrets_mb: int | None = always(lambda: None)
    storage: QuotaStorage | None = always(lambda: None)
    node_pools: list[dict[str, Any]] | None = always(lambda: None)
    allocations: int | None = always(lambda: None)
    external_services: int = 0
    host_names: int = 0


class QuotaLimit(Wire, frozen=True, kw_only=True):
    """The limits in one region. `variables_limit` is the legacy form of `storage.variables_mb`."""

    region: str = ""
    region_limit: QuotaResources | None = None
    variables_limit: int | None = None
    hash: str | None = None


class QuotaSpec(Wire, frozen=True, kw_only=True):
    """A quota. `hash` is a base64 digest of the operator's input."""

    name: str = ""
    description: str = ""
    limits: list[QuotaLimit] | None = None
    hash: str | None = None
    create_index: int = 0
    modify_index: int = 0


class QuotaUsage(Wire, frozen=True, kw_only=True):
    """A quota's usage, keyed by the hash of each limit."""

    name: str = ""
    used: dict[str, QuotaLimit] | None = None
    create_index: int = 0
    modify_index: int = 0
