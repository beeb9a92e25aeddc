"""Compare a quota's limits with current and requested usage."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from nomadpy.models.allocations.exclusive_resources import WHOLE_DEVICE
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.models.quotas import usage as quota_use
from nomadpy.models.quotas.quota import (
    QuotaLimit,
    QuotaResources,
    QuotaSpec,
    QuotaStorage,
    QuotaUsage,
)
from nomadpy.models.quotas.usage import MEBIBYTE, Use


class Limit(NamedTuple):
    """One limit. `most` is never negative, and `unit` converts it to the units of usage.py.

    `device` is the device type, vendor/type or vendor/type/model that it limits, if any.
    """

    name: str
    most: int
    unit: int = 1
    device: str = ""


class Excess(NamedTuple):
    """An exceeded limit. `used` and `needed` are the formatted usage before and after the request."""

    limit: Limit
    used: str
    needed: str

    def __str__(self) -> str:
        """The text that clients show after "Quota limit hit"."""
        return f"{self.limit.name} exhausted ({self.needed} needed > {self.limit.most} limit, {self.used} used)"


def limits(quota: QuotaSpec) -> Iterator[Limit]:
    """Yield everything that a quota limits."""
    allowed = resources(quota)
    storage = allowed.storage or QuotaStorage()
    for name, maximum, unit in (
        (quota_use.CPU, allowed.cpu, 1),
        (quota_use.CORES, allowed.cores, 1),
        (quota_use.MEMORY, allowed.memory_mb, 1),
        (quota_use.MEMORY_MAX, allowed.memory_max_mb, 1),
        (quota_use.ALLOCATIONS, allowed.allocations, 1),
        (quota_use.VARIABLES, storage.variables_mb, MEBIBYTE),
        (quota_use.HOST_VOLUMES, storage.host_volumes_mb, MEBIBYTE),
        (quota_use.CSI_VOLUMES, storage.csi_volumes_mb, MEBIBYTE),
        (quota_use.EXTERNAL_SERVICES, allowed.external_services, 1),
        (quota_use.HOST_NAMES, allowed.host_names, 1),
    ):
        if maximum:
            yield Limit(name, max(0, maximum), unit)
    for device in allowed.devices or ():
        if device.count:
            name = f"{quota_use.DEVICE}{device.name}"
            yield Limit(name, max(0, device.count), WHOLE_DEVICE, device.name)


def excesses(all_limits: Iterable[Limit], used: Use, more: Use) -> list[Excess]:
    """Return the limits that adding `more` would exceed. Requesting none of a resource never exceeds its limit."""
    exceeded: list[Excess] = []
    unlimited = more.get(quota_use.UNLIMITED, 0) > 0
    for limit in all_limits:
        name, maximum, unit, device = limit
        requested = quota_use.devices(more, device) if device else more.get(name, 0)
        unbounded = unlimited and name == quota_use.MEMORY_MAX
        if requested <= 0 and not unbounded:
            continue
        present = quota_use.devices(used, device) if device else used.get(name, 0)
        if unbounded or present + requested > maximum * unit:
            needed = (
                "no limit"
                if unbounded
                else _format_amount(present + requested, limit.unit, up=True)
            )
            exceeded.append(Excess(limit, _format_amount(present, limit.unit, up=False), needed))
    return exceeded


def for_region(quota: QuotaSpec, region: str) -> QuotaSpec:
    """Return the quota as a region stores it, with the local limit first. A missing local limit is unlimited."""
    by_region = {limit.region: limit for limit in quota.limits or ()}
    local_limit = by_region.pop(region, QuotaLimit(region=region, hash=""))
    return msgspec.structs.replace(
        quota, limits=[local_limit, *map(by_region.__getitem__, sorted(by_region))]
    )


def resources(quota: QuotaSpec) -> QuotaResources:
    """Return the limits of this region, which a stored quota lists first."""
    limit = quota.limits[0] if quota.limits else QuotaLimit()
    return limit.region_limit or QuotaResources()


def usage(quota: QuotaSpec, used: Use) -> QuotaUsage:
    """Return the usage in the limits' units, rounded up."""
    limit = quota.limits[0] if quota.limits else QuotaLimit()
    variables = _ceil_div(used.get(quota_use.VARIABLES, 0), MEBIBYTE)
    consumed = QuotaResources(
        cpu=used.get(quota_use.CPU, 0),
        cores=used.get(quota_use.CORES, 0),
        memory_mb=used.get(quota_use.MEMORY, 0),
        memory_max_mb=used.get(quota_use.MEMORY_MAX, 0),
        devices=[
            RequestedDevice(
                name=device.name,
                count=_ceil_div(quota_use.devices(used, device.name), WHOLE_DEVICE),
            )
            for device in resources(quota).devices or ()
        ]
        or None,
        secrets_mb=0,
        storage=QuotaStorage(
            variables_mb=variables,
            host_volumes_mb=_ceil_div(used.get(quota_use.HOST_VOLUMES, 0), MEBIBYTE),
            csi_volumes_mb=_ceil_div(used.get(quota_use.CSI_VOLUMES, 0), MEBIBYTE),
        ),
        allocations=used.get(quota_use.ALLOCATIONS, 0),
        external_services=used.get(quota_use.EXTERNAL_SERVICES, 0),
        host_names=used.get(quota_use.HOST_NAMES, 0),
    )
    key = limit.hash or ""
    region_usage = QuotaLimit(
        region=limit.region, region_limit=consumed, variables_limit=variables, hash=limit.hash
    )
    return QuotaUsage(
        name=quota.name,
        used={key: region_usage},
        create_index=quota.create_index,
        modify_index=quota.modify_index,
    )


def _ceil_div(amount: int, unit: int) -> int:
    return -(-amount // unit)


def _format_amount(amount: int, unit: int, *, up: bool) -> str:
    """Format an amount to two decimals. up: round up, so that needed amounts appear above the limit and used ones do not."""
    if amount % unit == 0:
        return str(amount // unit)
    hundredths = -(-100 * amount // unit) if up else 100 * amount // unit
    return f"{hundredths / 100:.2f}"
