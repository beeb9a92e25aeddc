"""Fingerprint driver health and attributes."""

from collections.abc import Mapping

from nomadpy.agent.drivers.base import DriverFingerprint
from nomadpy.models import gotime
from nomadpy.models.nodes.node import DriverInfo


def infos(found: Mapping[str, DriverFingerprint], now_ns: int) -> dict[str, DriverInfo]:
    """Describe every driver. Undetected drivers have no attributes."""
    return {name: _info(name, driver, now_ns) for name, driver in found.items()}


def attributes(found: Mapping[str, DriverFingerprint]) -> dict[str, str]:
    """Return the attributes for constraints. `driver.NAME` is "1" for a healthy driver, but "true" in its DriverInfo."""
    result: dict[str, str] = {}
    for name, driver in found.items():
        if driver.detected and driver.healthy:
            result[f"driver.{name}"] = "1"
            result.update(driver.attributes)
    return result


def _info(name: str, driver: DriverFingerprint, now_ns: int) -> DriverInfo:
    driver_attributes = {f"driver.{name}": "true", **driver.attributes} if driver.detected else {}
    return DriverInfo(
        attributes=driver_attributes,
        detected=driver.detected,
        healthy=driver.healthy,
        health_description=driver.description,
        update_time=gotime.from_ns(now_ns),
    )
