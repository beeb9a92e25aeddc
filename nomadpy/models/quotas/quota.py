"""Quotas and their usage.

A limit of 0 or None is unlimited, and a negative limit allows nothing.
"""

from __future__ import annotations

from typing import Any

from nomadpy.models.base import Wire
from nomadpy.models.jobs.resources import NUMAResource, RequestedDevice


class QuotaStorage(Wire, frozen=True, kw_only=True):
    """Storage limits, in MiB."""

    variables_mb: int = 0
    host_volumes_mb: int = 0


class QuotaResources(Wire, frozen=True, kw_only=True):
    """Resource limits. CPU is in MHz, and only the count of each device is used. `allocations` is an extension."""

    cpu: int | None = None
    cores: int | None = None
    memory_mb: int | None = None
    memory_max_mb: int | None = None
    devices: list[RequestedDevice] | None = None
    numa: NUMAResource | None = None
    secrets_mb: int | None = None
    storage: QuotaStorage | None = None
    node_pools: list[dict[str, Any]] | None = None
    allocations: int | None = None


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
