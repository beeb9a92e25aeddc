"""Generate Services for exported groups: one per registered service and one per hostname that tasks call."""

import re
from typing import Any

from nomadpy.importers.export.addresses import Address, carry_addresses, own_names
from nomadpy.importers.export.jobs import Unit, given
from nomadpy.importers.model import slug
from nomadpy.importers.source import Field

_HOST = re.compile(
    r"([a-z](?:[a-z0-9-]{0,61}[a-z0-9])?)(?:\.([a-z0-9-]+)(?:\.svc(?:\.cluster\.local)?)?)?"
)
"""The names that cluster DNS resolves: a Service with an optional namespace."""


class Services:
    """The generated Services. `specs` holds each group's specs by name, without selectors."""

    def __init__(self, units: list[Unit]) -> None:
        self.specs: dict[Unit, dict[str, dict[str, Any]]] = {unit: {} for unit in units}
        self._owners: dict[tuple[str, str], Unit] = {}
        for unit in units:
            for service in unit.services:
                self._register(unit, service)
        carry_addresses(units, self._keep)
        for unit in units:
            if lost := [name for name in own_names(unit) if name not in self.specs[unit]]:
                unit.group.differs(f"the pod cannot reach itself as {', '.join(lost)}")

    def _register(self, unit: Unit, service: Field) -> None:
        name, proxy = slug(service["Name"].text()), service["Proxy"]
        container_port = unit.port(service["PortLabel"])
        if "${" in service["Name"].text():
            service.skip("a Service requires a static name")
        elif container_port:
            port, udp = (
                proxy["Port"].port() or container_port,
                proxy["Protocol"].text().lower() == "udp",
            )
            if not self._add(unit, name, port, container_port, udp=udp):
                service.skip(f'Service "{name}" already points to another group or port')
            elif proxy["Publish"].flag():
                self.specs[unit][name]["type"] = "LoadBalancer"

    def _keep(self, address: Address) -> bool:
        host = _HOST.fullmatch(address.host.lower())
        if not host or slug(host[2] or address.caller.namespace) != slug(address.target.namespace):
            return False
        return self._add(address.target, host[1], address.port, address.inside)

    def _add(
        self, unit: Unit, name: str, port: int, container_port: int, *, udp: bool = False
    ) -> bool:
        """Add a port to a Service. Return False if the name or port already routes elsewhere."""
        if self._owners.setdefault((slug(unit.namespace), name), unit) is not unit:
            return False
        ports = self.specs[unit].setdefault(name, {"ports": []})["ports"]
        new = given(
            name=f"p{port}{'-udp' if udp else ''}",
            port=port,
            targetPort=container_port,
            protocol=udp and "UDP",
        )
        if all(existing["name"] != new["name"] for existing in ports):
            ports.append(new)
        return new in ports
